//! Tests the nginx reverse proxy of `deploy/cluster` with a published SDK, TCP clients, the API and
//! the web UI. Skipped if nginx is missing and cannot be installed.

mod browser;
mod outsider;
mod rolling_restart;

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    process::{Child, Command},
    time::Duration,
};

use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Login, Transport},
    eventually,
    external_clients::{js_sdk_script, repository, run_client, tool},
    http,
    node::Node,
    ports::Ports,
};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};
use tungstenite::Message;

use crate::protocol::sdk;

/// nginx with the configuration of `deploy/cluster`, changing only addresses.
struct ReverseProxy {
    nginx: Child,
    ports: Ports,
}

impl ReverseProxy {
    fn start(node: &Node) -> Self {
        Self::start_for([node; 3])
    }

    fn start_for(nodes: [&Node; 3]) -> Self {
        let binary = tool("nginx");
        let version = Command::new(&binary).arg("-V").output().unwrap();
        let ports = Ports::reserve();
        let file = std::env::var_os("JINDOU_NGINX_CONF")
            .map_or(repository("deploy/cluster/nginx.conf"), Into::into);
        let mut text = fs::read_to_string(file).unwrap();
        let inner = [
            (5001, nodes.map(Node::api_address)),
            (5172, nodes.map(Node::demo)),
            (5300, nodes.map(Node::manager)),
            (5200, nodes.map(Node::ws)),
            (5100, nodes.map(Node::tcp)),
            (5002, nodes.map(Node::client_api)),
        ];
        for ((usual, addresses), index) in inner.into_iter().zip(0..) {
            for (number, address) in (1..).zip(addresses) {
                // Addresses need no `resolve`, which Debian's nginx lacks.
                text = text.replace(&format!("node{number}:{usual} resolve"), &address);
            }
            let (usual, own) = (usual + 10_000, ports.address(index));
            text = text.replace(&format!("listen {usual};"), &format!("listen {own};"));
        }
        // nginx's default directories belong to root.
        let dir = nodes[0].dir().join("nginx");
        fs::create_dir(&dir).unwrap();
        let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let own: String = kinds.map(|kind| format!("{kind}_temp_path {kind}; ")).concat();
        let text = text.replace("\nhttp {\n", &format!("\nhttp {{\n  access_log off; {own}\n"));
        fs::write(dir.join("nginx.conf"), text).unwrap();
        let is_dynamic = String::from_utf8_lossy(&version.stderr).contains("--with-stream=dynamic");
        let module = binary.with_file_name("../lib/nginx/modules/ngx_stream_module.so");
        let module = &format!("load_module {};", module.display());
        let more = format!("{} daemon off; pid nginx.pid;", if is_dynamic { module } else { "" });
        let mut command = Command::new(binary);
        command.arg("-p").arg(&dir).args(["-c", "nginx.conf", "-g", &more]);
        command.stderr(fs::File::create(dir.join("error.log")).unwrap());
        let nginx = command.spawn().unwrap();
        let proxy = Self { nginx, ports };
        // It writes this file after it has opened all listeners.
        eventually("nginx", || fs::metadata(dir.join("nginx.pid")).ok());
        proxy
    }

    fn api(&self) -> String {
        self.ports.address(0)
    }

    fn demo(&self) -> String {
        self.ports.address(1)
    }

    fn manager(&self) -> String {
        self.ports.address(2)
    }

    fn ws(&self) -> String {
        self.ports.address(3)
    }

    fn tcp(&self) -> String {
        self.ports.address(4)
    }

    fn client_api(&self) -> String {
        self.ports.address(5)
    }
}

impl Drop for ReverseProxy {
    fn drop(&mut self) {
        let pid = nix::unistd::Pid::from_raw(self.nginx.id().cast_signed());
        let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM);
        let _ = self.nginx.wait();
    }
}

/// Connects from another loopback address.
fn dial(from: &str, to: &str) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let [from, to] =
        [format!("{from}:0"), to.to_owned()].map(|at| at.parse::<SocketAddr>().unwrap());
    socket.bind(&from.into()).unwrap();
    socket.connect(&to.into()).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    socket.into()
}

#[test]
fn npm_wukongimjssdk_round_trip_through_proxy() {
    let mut node = Node::start_with(&[("WK_TOKENAUTHON", "true")]);
    let proxy = ReverseProxy::start(&node);
    let mut program = js_sdk_script("main.js");
    program
        .env("JINDOU_API", format!("http://{}", proxy.api()))
        .env("JINDOU_WS", format!("ws://{}", proxy.ws()))
        .env("JINDOU_RUN", "gateway");
    run_client(&mut node, &mut program, sdk::STEPS, Duration::from_secs(240));
}

#[test]
fn proxy_serves_all_ports_and_forwards_client_address() {
    // Trust only the proxy, as docs/operate/security.md advises: the clients also use loopback addresses.
    let node = Node::start_with(&[("WK_TRUSTEDPROXIES", "127.0.0.1")]);
    let proxy = ReverseProxy::start(&node);
    let [mut ann, mut bob] =
        [("ann", Transport::Tcp), ("bob", Transport::Ws)].map(|(uid, transport)| {
            Client::login_at(&proxy.tcp(), &proxy.ws(), &Login::new(uid, transport)).unwrap()
        });
    ann.deliver(&Channel::person("bob"), "1", b"hello");
    assert_eq!(bob.receive().payload, b"hello");

    // Clients cannot spoof their address with forwarding headers.
    let connect = |uid: &str| {
        json!({"method": "connect", "id": "c", "params": {"uid": uid, "deviceId": "d"}}).to_string()
    };
    let mut over_tcp = dial("127.0.0.7", &proxy.tcp());
    over_tcp.write_all(connect("tom").as_bytes()).unwrap();
    over_tcp.read_exact(&mut [0]).unwrap();
    let request = tungstenite::http::Request::get(format!("ws://{}/", proxy.ws()));
    let mut request = request.body(()).unwrap();
    let key = tungstenite::handshake::client::generate_key();
    for (name, value) in [
        ("host", proxy.ws().as_str()),
        ("connection", "upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", &key),
        ("x-forwarded-for", "9.9.9.9"),
        ("x-real-ip", "9.9.9.9"),
    ] {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    let (mut over_ws, _) = tungstenite::client(request, dial("127.0.0.8", &proxy.ws())).unwrap();
    over_ws.send(Message::text(connect("wim"))).unwrap();
    over_ws.read().unwrap();
    let address_of = |uid: &str| {
        let all = node.api().get(&format!("/connz?limit=1000&uid={uid}"));
        all["connections"][0]["ip"].as_str().unwrap().to_owned()
    };
    assert_eq!(["tom", "wim"].map(address_of), ["127.0.0.7", "127.0.0.8"]);

    // A body above nginx's default limit of 1 MiB.
    let payload = "A".repeat(2 << 20);
    let group = json!({"channel_id": "g", "channel_type": 2, "subscribers": [payload]}).to_string();
    let reply = http::request(&proxy.api(), "POST", "/channel", group.as_bytes()).unwrap();
    assert_eq!(reply.status, 400, "{}", reply.text());
    assert!(reply.json()["msg"].is_string(), "the response must come from the node");
    // Browsers are redirected to the demo page.
    let login = http::request(&proxy.demo(), "GET", "/login", b"").unwrap();
    assert_eq!(login.status, 302, "{}", login.text());
    for (address, path, expected) in [
        (proxy.api(), "/health", "ok"),
        (proxy.demo(), "/chatdemo/", "<html"),
        (proxy.manager(), "/web/", "<html"),
        (proxy.manager(), "/metrics", "jindou_connections"),
    ] {
        let reply = http::request(&address, "GET", path, b"").unwrap();
        let text = reply.text();
        assert!(reply.status == 200 && text.contains(expected), "{path}: {} {text}", reply.status);
    }
    // The node sees the name that the caller used.
    let rebound = b"GET /connz HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n";
    assert_eq!(http::exchange(TEST_TIMEOUT, &proxy.api(), rebound).unwrap().status, 403);
    let _: Value = http::request(&proxy.api(), "GET", "/route?uid=ann", b"").unwrap().json();
}
