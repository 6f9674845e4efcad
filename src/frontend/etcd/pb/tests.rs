use prost::Message;
use serde_json::{Value, json};

use super::*;

fn read<M: Json>(value: Value) -> Result<M, String> {
    M::from_json(&value)
}

fn written(message: &impl Json) -> String {
    let mut out = String::new();
    message.write_json(&mut out);
    out
}

/// Checks that the two encodings describe the same message, in both directions.
#[track_caller]
fn assert_same<M: Json + Message + Default>(json: &str, protobuf: &[u8]) {
    let message: M = read(json.parse().unwrap()).unwrap();
    assert_eq!(message.encode_to_vec(), protobuf);
    assert_eq!(written(&M::decode(protobuf).unwrap()), json);
}

#[test]
fn each_kind_of_field_has_both_encodings() {
    assert_same::<RangeRequest>("{}", b"");
    assert_same::<RangeRequest>(
        r#"{"key":"/w==","limit":"2","sort_order":"DESCEND","keys_only":true}"#,
        b"\x0a\x01\xff\x18\x02\x28\x02\x40\x01",
    );
    assert_same::<Member>(
        r#"{"ID":"18446744073709551615","name":"\"{","clientURLs":["a",""]}"#,
        b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x12\x02\"{\x22\x01a\x22\x00",
    );
    assert_same::<WatchRequest>(
        r#"{"create_request":{"filters":["NOPUT","NODELETE",7]}}"#,
        b"\x0a\x05\x2a\x03\x00\x01\x07",
    );
    assert_same::<WatchResponse>(
        r#"{"header":{},"events":[{"kv":{"key":"YQ=="}},{"type":"DELETE"}]}"#,
        b"\x0a\x00\x5a\x05\x12\x03\x0a\x01a\x5a\x02\x08\x01",
    );
    assert_same::<LeaseTimeToLiveResponse>(
        r#"{"TTL":"-1","grantedTTL":"5","keys":["YQ=="]}"#,
        b"\x18\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x20\x05\x2a\x01a",
    );
}

#[test]
fn an_alternative_is_kept_even_if_it_has_its_default() {
    assert_same::<Compare>(
        r#"{"target":"CREATE","create_revision":"0","range_end":"AA=="}"#,
        b"\x10\x01\x28\x00\x82\x04\x01\x00",
    );
    assert_same::<TxnRequest>(
        r#"{"success":[{"request_txn":{"failure":[{"request_put":{}}]}}]}"#,
        b"\x12\x06\x22\x04\x1a\x02\x12\x00",
    );
}

#[test]
fn input_may_have_numbers_nulls_unknown_fields_and_camel_case() {
    let lenient = json!({
        "key": "-_8", "rangeEnd": "YW\nJj\n", "limit": 3, "revision": 1e15, "sortTarget": 3,
        "count_only": null, "retry": {"a": []},
    });
    let strict = r#"{"key":"+/8=","range_end":"YWJj","limit":"3","revision":"1000000000000000","sort_target":"MOD"}"#;
    assert_eq!(written(&read::<RangeRequest>(lenient).unwrap()), strict);
    let operation = json!({"requestDeleteRange": {"prevKv": true}, "request_put": null});
    let strict = r#"{"request_delete_range":{"prev_kv":true}}"#;
    assert_eq!(written(&read::<RequestOp>(operation).unwrap()), strict);
}

#[test]
fn an_invalid_value_is_refused_with_its_path() {
    for limit in [json!(1.5), json!(1e17), json!(u64::MAX), json!(""), json!("NaN"), json!([])] {
        assert!(read::<RangeRequest>(json!({"limit": limit})).is_err(), "{limit}");
    }
    assert!(read::<MoveLeaderRequest>(json!({"targetID": -1})).is_err());
    assert!(read::<RangeRequest>(json!({"sort_order": "UP"})).is_err());
    assert!(read::<Compare>(json!({"version": 1, "lease": 1})).is_err());
    let error = read::<TxnRequest>(json!({"success": [{"requestPut": {"key": "a!"}}]}));
    assert_eq!(error.unwrap_err(), "success: request_put: key: expected base64");
}

#[test]
fn deep_nesting_is_refused() {
    let mut txn = TxnRequest::default();
    for _ in 0..60 {
        let request = Some(Request::Txn(txn));
        txn = TxnRequest { success: vec![RequestOp { request }], ..TxnRequest::default() };
    }
    assert!(TxnRequest::decode(&txn.encode_to_vec()[..]).is_err());
    assert!(written(&txn).parse::<Value>().is_err());
}
