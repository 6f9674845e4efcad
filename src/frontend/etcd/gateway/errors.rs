//! A gRPC status as the gateway reports it.

use serde_json::json;

use crate::frontend::grpc::Code;
use crate::frontend::http::Status;

/// The HTTP status for a gRPC code, as of etcd 3.6.
pub fn http_status(code: Code) -> Status {
    match code {
        Code::Ok => Status::Ok,
        Code::Canceled => Status::ClientClosedRequest,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => Status::BadRequest,
        Code::DeadlineExceeded => Status::GatewayTimeout,
        Code::NotFound => Status::NotFound,
        Code::AlreadyExists | Code::Aborted => Status::Conflict,
        Code::PermissionDenied => Status::Forbidden,
        Code::ResourceExhausted => Status::TooManyRequests,
        Code::Unimplemented => Status::NotImplemented,
        Code::Unavailable => Status::Unavailable,
        Code::Unauthenticated => Status::Unauthorized,
        Code::Unknown | Code::Internal | Code::DataLoss => Status::InternalError,
    }
}

/// The body of a failed call. etcd 3.6 dropped `error`, which older clients read.
pub fn unary(code: Code, message: &str) -> String {
    json!({"error": message, "code": code as i32, "message": message}).to_string()
}

/// The last line of a failed stream. Patroni and APISIX read `grpc_code` and `http_code`, which
/// etcd had before 3.6.
pub fn in_stream(code: Code, message: &str) -> String {
    let http_code = http_status(code) as u16;
    let code = code as i32;
    let error = json!({
        "code": code, "grpc_code": code, "http_code": http_code, "message": message,
    });
    json!({"error": error}).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn errors_have_the_fields_of_old_and_new_gateways() {
        let parse = |text: String| text.parse::<Value>().unwrap();
        let expected = json!({"error": "a \"b\"", "code": 5, "message": "a \"b\""});
        assert_eq!(parse(unary(Code::NotFound, "a \"b\"")), expected);
        let expected = json!({"code": 14, "grpc_code": 14, "http_code": 503, "message": "x"});
        assert_eq!(parse(in_stream(Code::Unavailable, "x"))["error"], expected);
    }
}
