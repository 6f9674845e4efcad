//! `SLOWLOG`.

use bytes::Bytes;

use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::resp::Value;
use crate::resp::number::integer_arg;

/// `SLOWLOG GET [count]`, `SLOWLOG LEN`, `SLOWLOG RESET`
pub fn slow_log(client: &mut ClientState, args: &[Bytes]) -> Plan {
    // The log shows keys and values that other clients have sent.
    if let Err(error) = client.check_admin() {
        return error.into();
    }

    client.server.records.name_slow_commands();
    let log = &client.server.records.slow_log;
    let value = match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"GET", []) => log.newest(10),
        (b"GET", [count]) => match integer_arg(count) {
            Ok(-1) => log.newest(usize::MAX),
            Ok(count) if count >= 0 => log.newest(count as usize),
            _ => Value::error("ERR count should be greater than or equal to -1"),
        },
        (b"LEN", []) => Value::Int(log.len() as i64),
        (b"RESET", []) => {
            log.clear();
            Value::OK
        }
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}
