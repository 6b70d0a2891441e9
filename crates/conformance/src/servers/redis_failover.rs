//! Starts Redis or Valkey with Sentinel, or as a cluster.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use althing_testbed::free_port_with_bus;

use super::RedisSetup;
use crate::{Deployment, TEST_TIMEOUT, free_port};

impl RedisSetup {
    /// Starts a primary, two replicas and three sentinels of the service `main`, in this order. The
    /// URL waits for one replica.
    pub fn sentinel(&self) -> Deployment {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let [servers, sentinels] = [(); 2].map(|()| [(); 3].map(|()| free_port()));
        let primary = servers[0];
        let patience_ms = self.patience.as_millis();
        let mut nodes = vec![self.server(folder.path(), primary, &[])];
        for port in &servers[1..] {
            let follow = ["--replicaof", "127.0.0.1", &primary.to_string()];
            nodes.push(self.server(folder.path(), *port, &follow));
        }
        for port in sentinels {
            let mut file = format!(
                "sentinel myid {port:040}\nsentinel monitor main 127.0.0.1 {primary} 2\n\
                 sentinel down-after-milliseconds main {patience_ms}\n\
                 sentinel failover-timeout main {}\n",
                2 * patience_ms
            );
            // Discovery would take up to ten seconds.
            for other in sentinels.iter().filter(|other| **other != port) {
                let _ =
                    writeln!(file, "sentinel known-sentinel main 127.0.0.1 {other} {other:040}");
            }
            for replica in &servers[1..] {
                let _ = writeln!(file, "sentinel known-replica main 127.0.0.1 {replica}");
            }
            nodes.push(self.node(folder.path(), port, &file, &["--sentinel"]));
        }
        let setup = self.clone();
        let url = move |it: &[String]| {
            setup.url("+sentinel", &format!("{}/main", it[3..].join(",")), &["replicas=1"])
        };
        let deployment = Deployment::start(folder, nodes, url).naming_ports();
        let addresses = deployment.addresses();
        for replica in &addresses[1..3] {
            self.wait_for(replica, &["INFO", "replication"], "master_link_status:up");
        }
        for sentinel in &addresses[3..] {
            self.wait_for(sentinel, &["PING"], "PONG");
        }
        deployment
    }

    /// Starts three primaries and then a replica of each. The URL waits for that replica.
    pub fn cluster(&self) -> Deployment {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let patience_ms = self.patience.as_millis().to_string();
        let nodes = [(); 6].map(|()| {
            let mut arguments = vec!["--cluster-enabled", "yes"];
            arguments.extend(["--cluster-node-timeout", &patience_ms]);
            // `CLUSTER SLOTS` omits a replica that has received nothing.
            arguments.extend(["--repl-ping-replica-period", "1"]);
            self.server(folder.path(), free_port_with_bus(), &arguments)
        });
        let setup = self.clone();
        let url = move |it: &[String]| setup.url("+cluster", &it.join(","), &["replicas=1"]);
        let deployment = Deployment::start(folder, nodes.into(), url).naming_ports();
        self.form_cluster(&deployment.addresses());
        deployment
    }

    /// `redis-cli --cluster create` would assign the replicas at random.
    fn form_cluster(&self, addresses: &[String]) {
        let slots = [0..=5460, 5461..=10922, 10923..=16383];
        for (index, address) in addresses.iter().enumerate() {
            self.wait_for(
                address,
                &["CLUSTER", "SET-CONFIG-EPOCH", &format!("{}", index + 1)],
                "OK",
            );
            if let Some(slots) = slots.get(index) {
                // Redis 6 takes no range.
                let slots = Vec::from_iter(slots.clone().map(|slot| slot.to_string()));
                let mut words = vec!["CLUSTER", "ADDSLOTS"];
                words.extend(slots.iter().map(String::as_str));
                self.wait_for(address, &words, "OK");
            }
        }
        for (index, address) in addresses.iter().enumerate() {
            for other in &addresses[..index] {
                let (host, port) = other.split_once(':').expect("host:port");
                self.wait_for(address, &["CLUSTER", "MEET", host, port], "OK");
            }
        }
        for (primary, replica) in addresses.iter().zip(&addresses[3..]) {
            let id = self.command(primary, &["CLUSTER", "MYID"]);
            self.wait_for(replica, &["CLUSTER", "REPLICATE", &id], "OK");
        }
        for replica in &addresses[3..] {
            self.wait_for(replica, &["INFO", "replication"], "master_link_status:up");
        }
        for address in addresses {
            self.wait_for(address, &["CLUSTER", "INFO"], "cluster_state:ok");
        }
    }

    /// Repeats a command until a line of its output is `expected`.
    fn wait_for(&self, address: &str, words: &[&str], expected: &str) {
        let start = Instant::now();
        loop {
            let output = self.command(address, words);
            if output.lines().any(|line| line == expected) {
                return;
            }
            assert!(start.elapsed() < TEST_TIMEOUT, "{words:?} on {address}: {output}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
