//! The test network: a namespace per node, connected by a switch that can drop and delay packets.
//! Falls back to loopback if namespaces are not permitted.

mod namespace;
mod switch;
mod sys;

use std::{io, net::Ipv4Addr, panic, sync::Arc, thread};

use jindou_testkit::{
    node::{Location, Spawn},
    ports::Ports,
};
use namespace::Namespace;
use switch::Switch;
pub use switch::{Host, Impairment};

/// The clients' host.
const CLIENTS: Host = 254;

/// A network for nodes, and for the clients of this thread and those that it starts.
pub enum Network {
    /// A separate host for each node.
    Hosts(Switch),
    /// One shared host, without fault injection.
    Loopback,
}

/// Runs a test on a new thread with a private network.
pub fn with_network<T: Send>(test: impl FnOnce(&Network) -> T + Send) -> T {
    thread::scope(|scope| {
        let thread = scope.spawn(|| test(&Network::new()));
        thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

impl Network {
    /// Confines this thread and its descendants to a new network.
    fn new() -> Self {
        let fall_back = |e: &dyn std::fmt::Display| {
            eprintln!("no network namespaces ({e}): all nodes share the loopback of this host");
            Self::Loopback
        };
        // Probe on another thread first, because a partial setup cannot be undone.
        if let Err(e) = Namespace::new(address(CLIENTS)) {
            return fall_back(&e);
        }
        match namespace::enter(address(CLIENTS)) {
            Err(e) => fall_back(&e),
            Ok(tunnel) => {
                let switch = Switch::new();
                switch.plug(CLIENTS, tunnel);
                Self::Hosts(switch)
            }
        }
    }

    /// Creates a location for a node; hosts are numbered from 1.
    pub fn add_host(&self, host: Host) -> io::Result<Location> {
        match self {
            Self::Loopback => Ok(Location::Loopback(Ports::reserve())),
            Self::Hosts(switch) => {
                let (namespace, tunnel) = Namespace::new(address(host))?;
                switch.plug(host, tunnel);
                let spawn: Spawn = Arc::new(move |command| namespace.spawn(command));
                Ok(Location::Host { address: address(host).to_string(), spawn })
            }
        }
    }

    /// Disconnects a host from the clients and the `others`, or reconnects it.
    pub fn set_unplugged(&self, host: Host, others: &[Host], cut: bool) {
        let wire = Impairment { cut, ..Impairment::default() };
        let switch = self.switch().unwrap();
        for other in others.iter().copied().chain([CLIENTS]) {
            switch.set(host, other, wire);
            switch.set(other, host, wire);
        }
    }

    /// The switch, if the network supports fault injection.
    pub fn switch(&self) -> Option<&Switch> {
        match self {
            Self::Hosts(switch) => Some(switch),
            Self::Loopback => None,
        }
    }
}

fn address(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net::{TcpListener, TcpStream},
        process::{Child, Command, Stdio},
        sync::Barrier,
        time::{Duration, Instant},
    };

    use super::*;

    /// Starts an echo server on port 7 of a new host, which lives as long as the second value.
    fn echo(network: &Network, host: Host) -> (Child, Spawn) {
        let Location::Host { spawn, .. } = network.add_host(host).unwrap() else {
            panic!("no host");
        };
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["net::tests::echo_process", "--exact"]).env("JINDOU_ECHO", "1");
        command.stdout(Stdio::null()).stderr(Stdio::null());
        (spawn(command).unwrap(), spawn)
    }

    /// The child process of [`echo`], not a test.
    #[test]
    fn echo_process() {
        if std::env::var_os("JINDOU_ECHO").is_none() {
            return;
        }
        let listener = TcpListener::bind("0.0.0.0:7").unwrap();
        for socket in listener.incoming() {
            let mut socket = socket.unwrap();
            let mut bytes = [0; 4096];
            while let Ok(size @ 1..) = socket.read(&mut bytes) {
                socket.write_all(&bytes[..size]).unwrap();
            }
        }
    }

    fn connect(host: Host) -> TcpStream {
        let end = Instant::now() + Duration::from_secs(10);
        let target = (address(host), 7).into();
        loop {
            match TcpStream::connect_timeout(&target, Duration::from_secs(1)) {
                Ok(socket) => return socket,
                Err(e) => assert!(Instant::now() < end, "{e}"),
            }
        }
    }

    fn round_trip(socket: &mut TcpStream, within: Duration) -> io::Result<Duration> {
        let start = Instant::now();
        socket.set_read_timeout(Some(within))?;
        socket.write_all(b"x")?;
        socket.read_exact(&mut [0])?;
        Ok(start.elapsed())
    }

    #[test]
    fn switch_forwards_drops_and_delays_packets() {
        with_network(|network| {
            let Some(wire) = network.switch() else {
                return;
            };
            let (mut child, _host) = echo(network, 1);
            let mut socket = connect(1);
            round_trip(&mut socket, Duration::from_secs(5)).unwrap();
            wire.set(1, CLIENTS, Impairment { cut: true, ..Impairment::default() });
            assert!(round_trip(&mut socket, Duration::from_millis(300)).is_err());
            wire.heal();
            // TCP retransmits the lost packets.
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            socket.read_exact(&mut [0]).unwrap();
            let delay = Duration::from_millis(30);
            wire.set(CLIENTS, 1, Impairment { delay, ..Impairment::default() });
            assert!(round_trip(&mut socket, Duration::from_secs(5)).unwrap() >= delay);
            child.kill().unwrap();
            child.wait().unwrap();
        });
    }

    #[test]
    fn networks_are_isolated() {
        // The first barrier waits until both networks exist and the first has been probed.
        let (tried, over) = (Barrier::new(2), Barrier::new(2));
        thread::scope(|scope| {
            scope.spawn(|| {
                with_network(|network| {
                    let host = network.switch().map(|_| echo(network, 1));
                    if host.is_some() {
                        connect(1);
                    }
                    tried.wait();
                    over.wait();
                    if let Some((mut child, _)) = host {
                        child.kill().unwrap();
                        child.wait().unwrap();
                    }
                });
            });
            with_network(|network| {
                tried.wait();
                if network.switch().is_some() {
                    let target = (address(1), 7).into();
                    let met = TcpStream::connect_timeout(&target, Duration::from_millis(300));
                    assert!(met.is_err());
                }
                over.wait();
            });
        });
    }
}
