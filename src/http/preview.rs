//! `GET /keys/KEY?preview`: the type, length and first elements of a key in any database.

use bytes::Bytes;

use super::keys::{decoded, failed, text_parameter};
use super::request::{Method, Request};
use super::response::{Response, Status};
use crate::client::{Error, Preview};
use crate::kv::Reply;
use crate::kv::redis::request::DATABASES;

/// The query that the request asks for, or its 400 response. `None` for any other request.
pub fn translate(request: &Request) -> Option<Result<Bytes, Response>> {
    let key = request.path.strip_prefix("/keys/");
    let key = key.filter(|key| !key.is_empty())?;
    text_parameter(request, "preview")?;
    let bad = |why| Response::text(Status::BadRequest, format!("{why}\n"));
    Some(query(request, decoded(key)).map_err(bad))
}

fn query(request: &Request, key: Bytes) -> Result<Bytes, &'static str> {
    if matches!(request.method, Method::Put | Method::Delete) {
        return Err("preview is for GET only");
    }
    let database = match text_parameter(request, "db").map(|text| text.parse()) {
        None => 0,
        Some(Ok(number @ ..DATABASES)) => number,
        Some(_) => return Err("db must be a number from 0 to 15"),
    };
    let (default, most) = Preview::ROWS;
    let rows = match text_parameter(request, "limit").map(|text| text.parse()) {
        None => default,
        Some(Ok(limit)) => most.min(limit),
        Some(Err(_)) => return Err("limit must be a whole number"),
    };
    Ok(Preview::query(database, key, rows))
}

pub fn answer(result: Result<Reply, Error>) -> Response {
    match result.and_then(|reply| Preview::from_reply(&reply)) {
        Ok(Some(key)) => Response::new(Status::Ok, "application/json", key.json().to_string()),
        Ok(None) => Response::text(Status::NotFound, "key not found\n"),
        Err(error) => failed(&error),
    }
}
