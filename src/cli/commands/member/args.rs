//! Syntax and help of `member`.

use bytes::Bytes;

use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::client::Routes;
use crate::raft::{MemberRole, NodeId};
use crate::wire::members::ChangeRequest;

pub const SPEC: Spec = Spec {
    name: "member",
    aliases: &["members"],
    usage: "member list|add|promote|demote|remove|replace|move [ID[=HOST:PORT]]",
    summary: "manage cluster membership",
    details: "list shows the members, their lag and what blocks a change, even without a leader. \
              add takes a node started with --join, which votes after catching up. promote makes a \
              learner a voter, and demote does the reverse. replace is for a member with a new \
              data directory, and move updates an address. After Ctrl-C, or --timeout without \
              progress, a change continues in the background. All are safe to repeat. Exit codes: \
              1 refused, 3 no leader, 4 incomplete or unknown.",
    examples: &[
        "member add 4=10.0.0.4:7000",
        "member replace 3",
        "member move 2=10.0.0.12:7000",
        "member remove 3",
    ],
    options: &[
        Opt::flag("--learner", "add: the node does not vote"),
        Opt::flag("--force", "even if the new quorum is unreachable"),
    ],
    operands: &[Operand::OneOf(SUBCOMMANDS), Operand::Value],
    required: 1,
    build,
    ..Spec::BASE
};

const SUBCOMMANDS: &[&str] = &["list", "add", "promote", "demote", "remove", "replace", "move"];

fn build(arguments: &mut Arguments) -> Result<Command, String> {
    let word = arguments.required("the subcommand")?;
    let learner = arguments.flag("--learner");
    let force = arguments.flag("--force");
    let node = arguments.operand();
    if learner && *word != *b"add" {
        return Err("--learner is for add only".into());
    }

    let change = match &*word {
        b"list" if node.is_some() || force => return Err("member list takes no arguments".into()),
        b"list" => return Ok(Command::Members),
        b"add" => {
            let role = if learner { MemberRole::Learner } else { MemberRole::Voter };
            let (id, address) = id_and_address(node)?;
            ChangeRequest::Add { id, address, role }
        }
        b"promote" => ChangeRequest::Promote(id(node)?),
        b"demote" => ChangeRequest::Demote(id(node)?),
        b"remove" => ChangeRequest::Remove(id(node)?),
        b"replace" => {
            let (id, address) = id_and_perhaps_address(node)?;
            ChangeRequest::Replace { id, address }
        }
        b"move" => {
            let (id, address) = id_and_address(node)?;
            ChangeRequest::Move { id, address }
        }
        _ => {
            let words = SUBCOMMANDS.join(", ");
            return Err(format!("member has no such subcommand; expected one of {words}"));
        }
    };
    Ok(Command::ChangeMembers { change, force })
}

fn id(node: Option<Bytes>) -> Result<NodeId, String> {
    match id_and_perhaps_address(node)? {
        (id, None) => Ok(id),
        (_, Some(_)) => Err("only the ID is needed here, without =HOST:PORT".into()),
    }
}

fn id_and_address(node: Option<Bytes>) -> Result<(NodeId, String), String> {
    match id_and_perhaps_address(node)? {
        (id, Some(address)) => Ok((id, address)),
        (id, None) => Err(format!("the address is missing: write {id}=HOST:PORT")),
    }
}

fn id_and_perhaps_address(node: Option<Bytes>) -> Result<(NodeId, Option<String>), String> {
    let node = node.ok_or("the node ID is missing")?;
    let text = str::from_utf8(&node).map_err(|_| "ID=HOST:PORT is not UTF-8")?;
    let (id, address) = match text.split_once('=') {
        Some((id, address)) => (id, Some(crate::util::input::address(address))),
        None => (text, None),
    };

    let wrong = "the node ID must be a positive integer";
    let id = id.parse().ok().filter(|id| *id != 0).ok_or(wrong)?;

    // `Routes` validates the address format.
    if let Some(address) = address {
        Routes::new([address], 0)
            .map_err(|_| "write the address as host:port, such as 10.0.0.4:7000")?;
    }
    Ok((id, address.map(String::from)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parse::invocation::Invocation;

    fn parsed(line: &str) -> Result<Command, String> {
        match Invocation::parse_line(line.as_bytes()) {
            Ok(request) => Ok(request.unwrap().command),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn each_subcommand_parses_to_its_change() {
        let add = |role| ChangeRequest::Add { id: 4, address: "h:7000".into(), role };
        let replace = |address: Option<&str>| ChangeRequest::Replace {
            id: 3,
            address: address.map(String::from),
        };
        let moved = ChangeRequest::Move { id: 2, address: "[::1]:7".into() };
        let table = [
            ("add 4=h:7000", add(MemberRole::Voter), false),
            ("add 4=h:7000 --learner", add(MemberRole::Learner), false),
            ("promote 4", ChangeRequest::Promote(4), false),
            ("demote 4", ChangeRequest::Demote(4), false),
            ("remove 4 --force", ChangeRequest::Remove(4), true),
            ("replace 3", replace(None), false),
            ("--force replace 3=h:1", replace(Some("h:1")), true),
            ("move 2=[::1]:7", moved, false),
        ];
        for (words, change, force) in table {
            let command = Command::ChangeMembers { change, force };
            assert_eq!(parsed(&format!("member {words}")), Ok(command), "{words}");
        }
        assert_eq!(parsed("members list"), Ok(Command::Members));
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let table = [
            ("", "requires an argument"),
            ("frob 3", "no such subcommand; expected one of list, add"),
            ("list 3", "takes no arguments"),
            ("list --force", "takes no arguments"),
            ("add", "the node ID is missing"),
            ("add 4", "write 4=HOST:PORT"),
            ("add 4=h", "host:port"),
            ("add 0=h:1", "must be a positive integer"),
            ("add x=h:1", "must be a positive integer"),
            ("promote 4=h:1", "without =HOST:PORT"),
            ("remove 3 --learner", "--learner is for add only"),
            ("move 3", "write 3=HOST:PORT"),
            ("remove 1 2", "argument 3 of member is unexpected"),
        ];
        for (words, part) in table {
            let error = parsed(&format!("member {words}")).unwrap_err();
            assert!(error.contains(part), "{words}: {error}");
        }
    }
}
