//! `GET /keys/KEY?preview`: the type, length and first elements of a key of any type.
//! `preview=newest` has the newest entries of a stream instead.

use bytes::Bytes;

use super::keys::{KeyOp, failed};
use super::request::Request;
use super::response::{Response, Status};
use super::target::text_parameter;
use crate::client::{Error, Preview};
use crate::kv::Reply;

pub fn query(request: &Request, database: u8, key: Bytes) -> Result<(KeyOp, Bytes), String> {
    let (default, most) = Preview::ROWS;
    let rows = match text_parameter(request, "limit").map(|text| text.parse()) {
        None => default,
        Some(Ok(limit)) => most.min(limit),
        Some(Err(_)) => return Err("limit must be a whole number".into()),
    };
    if request.has_parameter("preview=newest") {
        return Ok((KeyOp::NewestEntries(rows), Preview::newest_query(database, key, rows)));
    }
    Ok((KeyOp::Preview, Preview::query(database, [key], rows)))
}

pub fn answer(result: Result<Reply, Error>) -> Response {
    let previews = result.and_then(|reply| Preview::from_reply(&reply));
    response(previews.map(|mut previews| previews.pop().flatten()))
}

pub fn answer_newest(result: Result<Reply, Error>, rows: u32) -> Response {
    response(result.and_then(|reply| Preview::from_newest_reply(&reply, rows)))
}

fn response(preview: Result<Option<Preview>, Error>) -> Response {
    match preview {
        Ok(Some(key)) => Response::json(Status::Ok, key.json().to_string()),
        Ok(None) => Response::text(Status::NotFound, "key not found\n"),
        Err(error) => failed(&error),
    }
}
