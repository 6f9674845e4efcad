//! What clients send that is no command, or not all of one, and what they are told.

use crate::common::Nodes;
use crate::common::resp::{Client, encoded, words};
use crate::common::scaled;

#[test]
fn a_protocol_error_gets_the_redis_reply_and_closes_the_connection() {
    let nodes = Nodes::start(1);
    for (bytes, answer) in [
        (&b"*x\r\n"[..], "-ERR Protocol error: invalid multibulk length\r\n"),
        (b"*1\r\n$-5\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (b"*1\r\nx\r\n", "-ERR Protocol error: expected '$', got 'x'\r\n"),
        (b"GET \"a\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"),
        // What came before is answered.
        (
            b"PING\r\n*1\r\n$99999999999\r\n",
            "+PONG\r\n-ERR Protocol error: invalid bulk length: a command has at most 268435456 \
             bytes, and an argument 33554432\r\n",
        ),
    ] {
        let mut client = nodes.client(0);
        client.write(bytes);
        assert_eq!(client.rest(), answer);
    }
    let mut client = nodes.client(0);
    client.write(&encoded(&words("QUIT")));
    assert_eq!(client.rest(), "+OK\r\n");
}

#[test]
fn a_browser_cannot_be_made_to_send_commands() {
    let nodes = Nodes::start_with(1, |config| config.hosts = vec![raftkv::redis::host]);
    let mut client = nodes.client(0);
    client.write(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a 1\r\n");
    assert_eq!(client.rest(), "-ERR this is not HTTP\r\n");
    let mut client = nodes.client(0);
    client.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a 1\r\n");
    assert!(client.rest().ends_with("-ERR this is not HTTP\r\n"));
    assert_eq!(nodes.client(0).ask("GET a"), "$-1\r\n");
}

#[test]
fn answers_come_in_the_order_of_the_commands_however_they_arrive() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let (mut sent, mut expected) = (Vec::new(), String::new());
    let rounds = scaled(200, 2000);
    for number in 0..rounds {
        for (command, answer) in [
            (format!("SET k{number} v{number}"), "+OK\r\n".into()),
            ("PING".into(), "+PONG\r\n".into()),
            ("INCR sum".into(), format!(":{}\r\n", number + 1)),
            (format!("GET k{number}"), {
                let value = format!("v{number}");
                format!("${}\r\n{value}\r\n", value.len())
            }),
        ] {
            // Most of them in one piece, some byte by byte.
            sent.extend_from_slice(&encoded(&words(&command)));
            expected += &answer;
        }
    }
    let (whole, bytes) = sent.split_at(sent.len() - 500);
    client.write(whole);
    bytes.iter().for_each(|byte| client.write(&[*byte]));
    let answers: String = (0..4 * rounds).map(|_| client.answer()).collect();
    assert_eq!(answers, expected);
}

#[test]
fn concurrent_clients_each_get_their_own_replies() {
    let nodes = Nodes::start(1);
    let mut clients: Vec<_> = (0..24).map(|_| nodes.client(0)).collect();
    let long = "k".repeat(70_000);
    for round in 0..50 {
        for (name, client) in clients.iter_mut().enumerate() {
            let commands = match name {
                // What the store refuses to one of them does not concern the others.
                0 => vec![format!("SET {long} 1")],
                name if name % 2 == 0 => vec![format!("GETSET k{name} {round}")],
                name => vec![format!("INCR k{name}"), format!("APPEND text{name} x")],
            };
            let bytes = commands.iter().flat_map(|line| encoded(&words(line)));
            client.write(&bytes.collect::<Vec<_>>());
        }
        for (name, client) in clients.iter_mut().enumerate() {
            let answer = client.answer();
            let previous = || (round - 1).to_string();
            let expected = match name {
                0 => "-ERR ".to_string(),
                name if name % 2 == 0 && round == 0 => "$-1\r\n".to_string(),
                name if name % 2 == 0 => format!("${}\r\n{}\r\n", previous().len(), previous()),
                _ => format!(":{}\r\n", round + 1),
            };
            assert!(answer.starts_with(&expected), "{answer} is not {expected}");
            if name % 2 == 1 {
                assert_eq!(client.answer(), expected, "the length of the text");
            }
        }
    }
}

#[test]
fn a_half_closed_client_gets_its_replies() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.write(b"SET a 1\r\nINCR a\r\nGET a\r\n");
    client.finish();
    assert_eq!(client.rest(), "+OK\r\n:2\r\n$1\r\n2\r\n");
}

#[test]
fn a_command_that_is_not_allowed_in_a_transaction_aborts_it() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for (command, answer) in [
        ("MULTI", "+OK\r\n"),
        ("SET a 1", "+QUEUED\r\n"),
        ("SUBSCRIBE a", "-ERR Command not allowed inside a transaction\r\n"),
        ("SET b 2", "+QUEUED\r\n"),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors.\r\n"),
        ("EXISTS a b", ":0\r\n"),
        ("CLIENT SETNAME", "-ERR wrong number of arguments for 'client|setname' command\r\n"),
    ] {
        assert_eq!(client.ask(command), answer, "{command}");
    }
}

/// As `nc -N` does. The node must neither wait for a client that has gone, nor leave out what the
/// client has sent before.
#[test]
fn a_client_that_stops_sending_gets_all_replies_and_then_eof() {
    let nodes = Nodes::start(1);
    for number in 1..=300 {
        let mut client = nodes.client(0);
        // Each transaction is a request of its own. The end comes behind one or another of them.
        let transactions = number % 10;
        client.write(&b"MULTI\r\nINCR b\r\nEXEC\r\n".repeat(transactions));
        client.write(b"INCR a\r\n");
        let all = 3 * transactions + 1;
        let mut answers: Vec<_> = (0..all.min(number % 7)).map(|_| client.answer()).collect();
        client.finish();
        answers.extend((answers.len()..all).map(|_| client.answer()));
        assert_eq!(answers[all - 1], format!(":{number}\r\n"));
        let end = client.try_answer().unwrap_err();
        assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof, "{number}");
    }
}

/// Waits until the node has carried out all that it will of the commands of other clients.
fn until_alone(client: &mut Client) {
    client.wait_for("INFO clients", "connected_clients:1\r");
}

/// The answer does not fit into the kernel's buffers. A node that closed the connection as soon as
/// the client has closed its half would drop the rest of the answer.
#[test]
fn a_client_that_quits_and_half_closes_gets_a_long_reply_in_full() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let len = 7 << 20;
    client.ask(&format!("SETRANGE a {} x", len - 1));
    client.write(b"GET a\r\nQUIT\r\n");
    client.finish();
    until_alone(&mut nodes.client(0));
    let around = format!("${len}\r\n\r\n+OK\r\n");
    assert_eq!(client.rest().len(), len + around.len());
}

#[test]
fn the_pipeline_of_a_killed_client_is_not_executed_further() {
    let nodes = Nodes::start(1);
    let (mut admin, mut client) = (nodes.client(0), nodes.client(0));
    let number = |answer: String| answer[1..].trim_end().parse::<u64>().unwrap();
    let id = number(client.ask("CLIENT ID"));
    // Each transaction is a request of its own.
    client.write(&b"MULTI\r\nINCR n\r\nEXEC\r\n".repeat(1000));
    assert_eq!(client.answer(), "+OK\r\n");
    assert_eq!(admin.ask(&format!("CLIENT KILL ID {id}")), ":1\r\n");
    let at_kill = number(admin.ask("INCRBY n 0"));
    until_alone(&mut admin);
    let at_end = number(admin.ask("INCRBY n 0"));
    // One transaction may have been in flight.
    assert!(at_end <= at_kill + 1, "it went on from {at_kill} to {at_end}");
}

#[test]
fn a_piped_file_may_begin_with_a_byte_order_mark() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.write(b"\xef\xbb\xbfSET a 1\r\n");
    assert_eq!(client.answer(), "+OK\r\n");

    let mut client = nodes.client(0);
    client.write(b"\xff\xfeS\0E\0T\0 \0a\0 \x001\0\r\0\n\0");
    assert!(client.answer().contains("save the file as UTF-8"));
}
