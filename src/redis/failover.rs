//! Tells Sentinel clients of leader changes. No I/O.

use crate::wire::client::Status;

/// The channel on which Sentinel announces a new master.
pub const CHANNEL: &[u8] = b"+switch-master";

/// Redis writes an IPv6 host without brackets.
pub fn host_and_port(address: &str) -> (String, i64) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host.to_string(), port.parse().unwrap_or(0))
}

/// The last leader that subscribers know.
#[derive(Default)]
pub struct KnownLeader(Option<String>);

impl KnownLeader {
    /// The messages to publish if the leader has changed: one for each master name.
    pub fn update(&mut self, status: &Status) -> Vec<String> {
        let mut members = status.members.iter();
        let Some((_, new)) = members.find(|(id, _)| Some(*id) == status.leader) else {
            return Vec::new();
        };
        let Some(old) = self.0.replace(new.clone()).filter(|old| old != new) else {
            return Vec::new();
        };

        let [(old_host, old_port), (host, port)] =
            [&old, new].map(|address| host_and_port(address));
        let mut names = vec![status.cluster.as_str(), "mymaster"];
        names.dedup();
        let message = |name| format!("{name} {old_host} {old_port} {host} {port}");
        names.into_iter().map(message).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_host_has_no_brackets() {
        assert_eq!(host_and_port("[::1]:7001"), ("::1".into(), 7001));
        assert_eq!(host_and_port("db:7001"), ("db".into(), 7001));
    }
}
