//! Disturbances that the course's tests do not have.

use std::time::Duration;

use super::{Lab, micros};

impl Lab {
    /// Sets the one-way delay from one server to another. Packets keep their order.
    pub fn set_delay(&mut self, from: usize, to: usize, delay: Duration) {
        let servers = self.servers();
        let delays = &mut self.rules().delays;
        delays.resize(delays.len().max(servers), Vec::new());
        delays[from].resize(servers, 0);
        delays[from][to] = micros(delay);
    }

    /// Limits the bandwidth between a server and the other servers.
    pub fn limit_bandwidth(&mut self, server: usize, bytes_per_second: u64) {
        let servers = self.servers();
        let rates = &mut self.world.plan.capacity.peer_rates;
        rates.resize(servers, u64::MAX);
        rates[server] = bytes_per_second;
    }

    /// Stops a server's process for a while, as a suspended machine does.
    pub fn pause(&mut self, server: usize, time: Duration) {
        self.world.pause(server, self.after(time));
    }

    /// Blocks a server's disk I/O from now on.
    pub fn hang_disk(&mut self, server: usize) {
        assert!(self.world.hold_disk(server), "server {server} is down");
    }

    /// Makes a leader begin a transfer to any voter, as it does before a clean stop.
    pub fn resign(&mut self, server: usize) {
        self.transfer(server, None);
    }

    /// Makes a leader begin a transfer to this server, or to any voter.
    pub fn transfer(&mut self, server: usize, to: Option<usize>) {
        let to = to.map(|it| it as u64 + 1);
        let successor = self
            .world
            .input(server, |shared, _| shared.update_and_send(|replica| replica.transfer(to)));
        let successor = successor.unwrap_or_else(|failure| panic!("{failure}"));
        assert!(successor.is_some(), "server {server} has no successor");
    }
}
