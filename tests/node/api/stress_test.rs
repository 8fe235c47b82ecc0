//! Runs the manager's stress test against a `jindou bench tester` process.

use std::{
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

use jindou_testkit::{eventually, node::Node, server_binary};
use serde_json::{Value, json};

/// A tester process, killed on drop.
struct Tester {
    child: Child,
    address: String,
}

impl Tester {
    fn start(node: &Node) -> Self {
        let mut command = Command::new(server_binary());
        command.args(["bench", "tester", "--listen", "127.0.0.1:0"]);
        command.args(["--target", &format!("tcp://{}", node.tcp())]);
        command.args(["--http", &format!("http://{}", node.api_address())]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim().rsplit(' ').next().unwrap().to_owned();
        Self { child, address }
    }
}

impl Drop for Tester {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn operator_runs_and_monitors_stress_test() {
    let mut node = Node::prepare(&[("WK_STRESS", "true")]);
    node.use_default_auth();
    let tester = Tester::start(&node);
    node.set("WK_STRESSTESTERS", &tester.address);
    node.launch();
    node.wait_ready();
    let request = |method: &str, path: &str, body: Value| -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = node.api().request(method, path, body.as_bytes()).unwrap();
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()
    };
    request("POST", "/stress/add", json!({"addr": tester.address}));
    let list = request("GET", "/stress/infoList", Value::Null);
    assert_eq!((&list[0]["addr"], &list[0]["status"]), (&json!(tester.address), &json!(1)));
    let no = &list[0]["no"];
    let groups = json!([{"count": 2, "type": 2, "subscriber": {"count": 30, "online": 10}, "msg_rate": 600}]);
    let task =
        json!({"no": no, "online": 20, "channels": groups, "p2p": {"count": 10, "msg_rate": 60}});
    request("POST", "/stress/start", task);
    eventually("messages are acknowledged", || {
        let report = request("POST", "/stress/report", json!({"no": no}));
        (report["send_success"].as_u64()? > 20 && report["online"] == 20).then_some(())
    });
    request("POST", "/stress/stop", json!({"no": no}));
    eventually("the test ends", || {
        (request("GET", "/stress/infoList", Value::Null)[0]["status"] == 1).then_some(())
    });
    let report = request("POST", "/stress/report", json!({"no": no}));
    assert_eq!(report["recv"], report["expect_recv"], "{report}");
    request("POST", "/stress/remove", json!({"no": no}));
    assert_eq!(request("GET", "/stress/infoList", Value::Null), json!([]));
}
