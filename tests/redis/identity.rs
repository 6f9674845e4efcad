//! By default, every node is a standalone primary.

use crate::common::Nodes;

#[test]
fn every_node_is_a_standalone_primary_whatever_its_client_asks_first() {
    let nodes = Nodes::steady(3);
    let mut clients = [0, 1, 2].map(|place| nodes.client(place));
    let mut count = 0;
    for database in [0, 1] {
        for client in &mut clients {
            client.ask(&format!("SELECT {database}"));
            for subcommand in ["SLOTS", "SHARDS", "NODES", "INFO", "MYID", "KEYSLOT a"] {
                let reply = client.ask(&format!("CLUSTER {subcommand}"));
                assert!(reply.starts_with("-ERR This instance has cluster support disabled"));
                // JuiceFS takes these words for Redis Cluster.
                assert!(reply.contains("--redis-role actual") && !reply.contains("cluster mode"));
            }
            assert_eq!(client.ask("CLIENT CAPA redirect"), "+OK\r\n");
            for line in ["ROLE", "INFO replication", "HELLO"] {
                let reply = client.ask(line);
                assert!(reply.contains("master\r\n") && !reply.contains("slave\r\n"), "{reply}");
            }

            count += 1;
            assert_eq!(client.ask("SELECT 0"), "+OK\r\n");
            assert_eq!(client.ask("INCR count"), format!(":{count}\r\n"));
        }
        nodes.change_leader();
    }

    let leader = nodes.address(nodes.leader()).port().to_string();
    for client in &mut clients {
        assert!(client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").contains(&leader));
    }
}
