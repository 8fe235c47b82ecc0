//! The test network: a namespace per node, connected by a switch that can drop and delay packets.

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

/// Runs a test on a new thread with a private network. Needs root.
pub fn with_network<T: Send>(test: impl FnOnce(&Network) -> T + Send) -> T {
    thread::scope(|scope| {
        let thread = scope.spawn(|| test(&Network::new()));
        thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    })
}

impl Network {
    /// Confines this thread and its descendants to a new network.
    fn new() -> Self {
        let tunnel = namespace::enter(address(CLIENTS)).unwrap_or_else(|error| {
            panic!(
                "this test needs root, /dev/net/tun and iproute2 for network namespaces: {error}"
            )
        });
        let switch = Switch::new();
        switch.plug(CLIENTS, tunnel);
        Self::Hosts(switch)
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
        let switch = self.switch();
        for other in others.iter().copied().chain([CLIENTS]) {
            switch.set(host, other, wire);
            switch.set(other, host, wire);
        }
    }

    /// The switch that injects faults.
    pub fn switch(&self) -> &Switch {
        match self {
            Self::Hosts(switch) => switch,
            Self::Loopback => panic!("network faults need separate hosts"),
        }
    }
}

fn address(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

mod root {
    use std::{
        io::{self, Read, Write},
        net::{TcpListener, TcpStream},
        thread,
        time::{Duration, Instant},
    };

    use jindou_testkit::TEST_TIMEOUT;

    use super::{CLIENTS, Impairment, Network, address, namespace, with_network};

    /// Listens on port 7 of a new host 1. A socket stays in the namespace that it was created in.
    fn listen(network: &Network) -> TcpListener {
        let on_host = || (namespace::enter(address(1)), TcpListener::bind((address(1), 7)));
        let (tunnel, listener) = thread::spawn(on_host).join().unwrap();
        network.switch().plug(1, tunnel.unwrap());
        listener.unwrap()
    }

    fn connect(timeout: Duration) -> io::Result<TcpStream> {
        TcpStream::connect_timeout(&(address(1), 7).into(), timeout)
    }

    #[test]
    fn switch_forwards_drops_and_delays_packets() {
        with_network(|network| {
            let (listener, switch) = (listen(network), network.switch());
            let mut client = connect(TEST_TIMEOUT).unwrap();
            let (mut server, _) = listener.accept().unwrap();
            let mut receive = |timeout| {
                server.set_read_timeout(Some(timeout))?;
                server.read_exact(&mut [0])
            };
            client.write_all(b"x").unwrap();
            receive(TEST_TIMEOUT).unwrap();

            switch.set(CLIENTS, 1, Impairment { cut: true, ..Impairment::default() });
            client.write_all(b"x").unwrap();
            receive(Duration::from_millis(300)).unwrap_err();
            switch.heal();
            // TCP retransmits the lost packet.
            receive(TEST_TIMEOUT).unwrap();

            let (delay, start) = (Duration::from_millis(30), Instant::now());
            switch.set(CLIENTS, 1, Impairment { delay, ..Impairment::default() });
            client.write_all(b"x").unwrap();
            receive(TEST_TIMEOUT).unwrap();
            assert!(start.elapsed() >= delay);
        });
    }

    #[test]
    fn networks_are_isolated() {
        with_network(|network| {
            let _listener = listen(network);
            connect(TEST_TIMEOUT).unwrap();
            with_network(|_| connect(Duration::from_millis(300)).unwrap_err());
        });
    }
}
