//! Finds the cluster version that a command needs.

use super::cluster_version::{
    EXECUTE, NEWEST, V1_PLAIN, V2_DETAILED, V3_MAINTENANCE, V4_QUOTA, V5_REDIS, V6_BUDGET,
    V7_DATABASES, V8_ISOLATION, V10_OUTAGES, V11_BOUNDS,
};
use crate::kv::api::administration::{self, Administration};
use crate::kv::api::command::{CommandOf, OpOf};
use crate::kv::api::maintenance::{self, Maintenance};
use crate::kv::etcd;
use crate::kv::keyspace::read_sample;
use crate::kv::redis::request::{self, Envelope};
use crate::kv::redis::table::{SINCE_V6, SINCE_V7};
use crate::users::Principal;
use crate::users::name::is_plain_name;
use crate::wire::codec;

/// The cluster version that a command needs. This is on the hot path, so it decodes only the
/// variant numbers of [`CommandOf`] and [`OpOf`], which are stable.
pub(in crate::kv) fn of(command: &[u8]) -> u32 {
    match Principal::read(command) {
        Ok((Principal::Anonymous, command)) => of_anonymous(command),
        Ok((_, command)) => of_anonymous(command).max(V2_DETAILED),
        Err(_) => V2_DETAILED,
    }
}

fn of_anonymous(command: &[u8]) -> u32 {
    const RAISE: u32 = 4;
    const CAS: u32 = 4;
    const CHANGE_USERS: u32 = 6;

    let first = codec::decode_prefix::<u32>(command);
    match first {
        Ok(variant) if variant < EXECUTE => V1_PLAIN,
        Ok(EXECUTE) => {
            // The session and two numbers stand between the two variants.
            let head = codec::decode_prefix::<(u32, u64, u64, u64, u32)>(command);
            match head {
                Ok((.., op)) if op <= CAS => V1_PLAIN,
                Ok((.., CHANGE_USERS)) => of_user_change(command),
                _ => V2_DETAILED,
            }
        }
        Ok(RAISE) => codec::decode_prefix::<(u32, u32)>(command)
            .map_or(NEWEST, |(_, cluster_version)| cluster_version),
        Ok(variant) if variant == u32::from(request::PREFIX) => match Envelope::open(command) {
            Some(envelope) if envelope.traits.are(SINCE_V7) => V7_DATABASES,
            Some(envelope) if envelope.traits.is_costly() || envelope.traits.are(SINCE_V6) => {
                V6_BUDGET
            }
            _ => V5_REDIS,
        },
        Ok(variant) if variant == u32::from(request::EVALUATED) => V7_DATABASES,
        Ok(variant) if variant == u32::from(request::SOLE) => V8_ISOLATION,
        Ok(variant) if variant == u32::from(administration::PREFIX) => of_administration(command),
        Ok(variant) if variant == u32::from(etcd::request::PREFIX) => V6_BUDGET,
        Ok(variant) if variant == u32::from(read_sample::PREFIX) => V6_BUDGET,
        Ok(variant) if variant == u32::from(maintenance::PREFIX) => Maintenance::decode(command)
            .map_or(V3_MAINTENANCE, |(_, command)| of_maintenance(command)),
        _ => of_user_change(command),
    }
}

pub(in crate::kv) fn of_maintenance(command: Maintenance) -> u32 {
    match command {
        Maintenance::Fork { .. } | Maintenance::Checkpoint => V3_MAINTENANCE,
        Maintenance::Quota(_) | Maintenance::MemoryLimit { .. } => V4_QUOTA,
        Maintenance::Clock { .. } | Maintenance::HistorySize { .. } => V6_BUDGET,
        Maintenance::ShortFork { .. }
        | Maintenance::ReleaseHistory
        | Maintenance::Restore { .. } => V7_DATABASES,
        Maintenance::EvictionThreshold { .. } => V8_ISOLATION,
        Maintenance::EndOutage { .. } | Maintenance::IgnoreOutage => V10_OUTAGES,
        Maintenance::ClockBounds { .. } => V11_BOUNDS,
    }
}

fn of_user_change(command: &[u8]) -> u32 {
    match CommandOf::decode(command) {
        Ok(CommandOf::Begin { name, .. }) if !is_plain_name(&name) => V8_ISOLATION,
        Ok(CommandOf::Execute { op: OpOf::ChangeUsers(change), .. }) => {
            if !is_plain_name(change.name()) {
                V8_ISOLATION
            } else if change.names_backup() {
                V6_BUDGET
            } else {
                V2_DETAILED
            }
        }
        _ => V2_DETAILED,
    }
}

fn of_administration(command: &[u8]) -> u32 {
    /// An import names no user, and decoding would copy it.
    const IMPORT: u8 = 3;
    if command.get(1) == Some(&IMPORT) {
        return V7_DATABASES;
    }

    let decoded = Administration::decode(command);
    if matches!(decoded, Some((_, Administration::Limit(..)))) {
        return V11_BOUNDS;
    }
    let name = decoded.as_ref().and_then(|(_, administration)| match administration {
        Administration::ChangeRoles(_, change) => change.user(),
        other => other.user_change().map(|(_, change)| change.name()),
    });
    if name.is_none_or(is_plain_name) { V7_DATABASES } else { V8_ISOLATION }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Op, Transaction};
    use crate::users::{Change, Grant, Right};

    fn of(command: Command) -> u32 {
        super::of(&command.to_bytes())
    }

    #[test]
    fn the_backup_permission_needs_cluster_version_6() {
        let (right, prefix) = (Right::Admin, "".into());
        for (grant, version) in
            [(Grant::backup(), V6_BUDGET), (Grant { right, prefix }, V2_DETAILED)]
        {
            let add = Change::Add {
                name: "ann".into(),
                password: String::new(),
                grants: vec![grant.clone()],
            };
            let name = "ann".into();
            for change in [add, Change::Grant { name, grant }] {
                let command = Command::Execute {
                    session: 1,
                    seq: 1,
                    lowest_unanswered: 1,
                    op: Op::ChangeUsers(change),
                };
                assert_eq!(of(command), version, "an old replica would get the grant");
            }
        }
    }

    #[test]
    fn only_commands_of_0_1_0_have_cluster_version_1() {
        let execute =
            |op| Command::Execute { session: u64::MAX, seq: 300, lowest_unanswered: 1, op };
        let key = || "k".into();
        let value = || "v".into();
        for op in [
            Op::Get { key: key() },
            Op::Put { key: key(), value: value() },
            Op::Append { key: key(), value: value() },
            Op::Delete { key: key() },
            Op::Cas { key: key(), expected: None, value: value() },
        ] {
            assert_eq!(of(execute(op)), V1_PLAIN);
        }
        assert_eq!(of(Command::OpenSession), V1_PLAIN);
        assert_eq!(of(Command::CloseSession { session: 1 }), V1_PLAIN);
        assert_eq!(of(Command::KeepAlive { session: 1, lowest_unanswered: 1 }), V1_PLAIN);
        assert_eq!(of(execute(Op::Transact(Transaction::default()))), V2_DETAILED);
        assert_eq!(of(Command::Expire), V2_DETAILED);
        assert_eq!(of(Command::Raise { cluster_version: 2 }), 2);
    }
}
