//! A rolling restart behind nginx. It prints the longest time that a client went without an acknowledgement.
//! `JINDOU_NGINX_CONF` selects another configuration, and `JINDOU_STABLE` the seconds for `jindou cluster wait`.

use std::{
    process::Command,
    thread,
    time::{Duration, Instant},
};

use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Event, Login, SUCCESS, Transport},
    cluster::Nodes,
    env_number, http, server_binary,
};

use super::ReverseProxy;

const SEND_INTERVAL: Duration = Duration::from_millis(20);

/// Sends and reconnects until `is_done`. Returns the longest gap between acknowledgements.
fn chat(proxy: &ReverseProxy, login: &Login, is_done: impl Fn() -> bool) -> Duration {
    let (mut client, mut acked, mut longest) = (None, Instant::now(), Duration::ZERO);
    for number in (0..).take_while(|_| !is_done()) {
        thread::sleep(SEND_INTERVAL);
        client = client.or_else(|| Client::login_at(&proxy.tcp(), &proxy.ws(), login).ok());
        let event = client.as_mut().and_then(|client| {
            client
                .send(
                    &Channel::person(&format!("peer{}", number % 32)),
                    &number.to_string(),
                    b"hello",
                )
                .ok()?;
            client.next(TEST_TIMEOUT)
        });
        longest = longest.max(acked.elapsed());
        match event {
            Some((at, Event::Ack(ack))) if ack.reason == SUCCESS => acked = at,
            _ => client = None,
        }
    }
    longest
}

fn restart_each(nodes: &Nodes, proxy: &ReverseProxy) {
    let stable = env_number("JINDOU_STABLE").unwrap_or(0).to_string();
    for index in 0..3 {
        let mut node = nodes.node_mut(index);
        node.terminate();
        // Enough to make every nginx worker try the stopped node.
        for transport in Transport::ALL.repeat(4) {
            let login =
                Client::login_at(&proxy.tcp(), &proxy.ws(), &Login::new("visitor", transport));
            assert!(login.is_ok(), "no login over {transport:?} while node {index} is down");
            let ready = http::request(&proxy.api(), "GET", "/readyz", b"").unwrap();
            assert_eq!(ready.status, 200, "while node {index} is down: {}", ready.text());
        }
        node.launch();
        let server = format!("http://{}", node.api_address());
        let wait = Command::new(server_binary())
            .args(["cluster", "wait", "--stable", &stable, "--server", &server])
            .output()
            .unwrap();
        assert!(wait.status.success(), "{wait:?}");
    }
}

#[test]
fn nginx_always_has_a_node_left() {
    let nodes = Nodes::start(3, &[]);
    let proxy = ReverseProxy::start_for([&nodes.node(0), &nodes.node(1), &nodes.node(2)]);
    thread::scope(|scope| {
        let restarts = scope.spawn(|| restart_each(&nodes, &proxy));
        let (proxy, is_done) = (&proxy, || restarts.is_finished());
        thread::scope(|scope| {
            for transport in Transport::ALL {
                scope.spawn(move || {
                    let gap =
                        chat(proxy, &Login::new(&format!("{transport:?}"), transport), is_done);
                    println!("{transport:?}: longest gap {gap:.0?}");
                });
            }
        });
    });
}
