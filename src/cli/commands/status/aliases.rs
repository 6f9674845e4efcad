//! Recognises a member that does not answer under another spelling of its address. A node that
//! answers is recognised by its id.

use std::collections::BTreeSet;

use crate::client::ServerStatus;
use crate::util::dial;

/// Removes each failed address that leads to the same socket as the failed address of a member.
pub(super) fn remove(all: &mut Vec<ServerStatus>) {
    let statuses = all.iter().flat_map(|server| &server.result);
    let members = statuses.flat_map(|status| &status.members);
    let members: BTreeSet<String> = members.map(|(_, address)| address.clone()).collect();

    let failed = all.iter().filter(|server| server.result.is_err());
    let mut down: Vec<String> = failed.map(|server| server.address.clone()).collect();
    down.retain(|address| members.contains(address));

    all.retain(|server| {
        server.result.is_ok()
            || members.contains(&server.address)
            || !down.iter().any(|member| are_same(member, &server.address))
    });
}

fn are_same(one: &str, other: &str) -> bool {
    // A lookup can be slow, so the ports are compared first.
    if one.rsplit(':').next() != other.rsplit(':').next() {
        return false;
    }
    let [one, other] = [one, other].map(|address| dial::resolve(address).unwrap_or_default());
    one.iter().any(|socket| other.contains(socket))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::commands::status::tests::status;
    use crate::client::CallError;
    use crate::raft::RoleName;

    #[test]
    fn only_another_name_of_a_failed_member_is_removed() {
        let failed = |address: &str| ServerStatus {
            address: address.into(),
            result: Err(CallError::NotSent("connection refused".into()).into()),
        };
        let leader = Ok(status(1, RoleName::Leader, 5));
        let kept = vec![
            ServerStatus { address: "127.0.0.1:7001".into(), result: leader },
            // Only this name fails, as if the certificate lacked it.
            failed("localhost:7001"),
            failed("127.0.0.1:7003"),
            failed("127.0.0.2:7003"),
            failed("localhost:7004"),
        ];

        let mut all = kept.clone();
        all.insert(0, failed("localhost:7003"));
        remove(&mut all);
        assert_eq!(all, kept);
    }
}
