//! Client tokens, visitors and commands under the default settings.

use jindou_testkit::{
    client::{Channel, Client, Login, LoginError, SUCCESS, Transport},
    eventually,
    node::Node,
};
use serde_json::json;

const AUTH_FAIL: u8 = 2;
const NOT_ALLOWED: u8 = 11;
const COMMAND: &[u8] = br#"{"type":99,"cmd":"messageEerase","param":{}}"#;

fn login(node: &Node, uid: &str, token: &str, device_flag: u8) -> Result<Client, LoginError> {
    Client::login(node, &Login::new(uid, Transport::Tcp).token(token).device("d", device_flag))
}

fn registered(node: &Node, uid: &str, transport: Transport) -> Client {
    node.api().token(uid, "secret", 0, 0);
    Client::login(node, &Login::new(uid, transport).token("secret").device("d", 0)).unwrap()
}

fn send(client: &mut Client, to: &Channel, payload: &[u8]) -> u8 {
    let client_seq = client.send(to, "", payload).unwrap();
    client.ack(client_seq).reason
}

fn await_log(node: &Node, uid: &str, remedy: &str) {
    let is_logged = || node.log().lines().any(|line| line.contains(uid) && line.contains(remedy));
    eventually(remedy, || is_logged().then_some(()));
}

#[test]
fn only_the_registered_token_connects() {
    let node = Node::start_with_defaults(&[]);
    let assert_rejected = |uid, token, device_flag, remedy| {
        let error = login(&node, uid, token, device_flag).err();
        assert_eq!(error, Some(LoginError::Reason(AUTH_FAIL)), "{uid} {token:?} {device_flag}");
        await_log(&node, uid, remedy);
    };
    registered(&node, "bob", Transport::Tcp);
    assert_rejected("bob", "", 0, "sent no token; register one with /user/token");
    assert_rejected("bob", "guess", 0, "give the client the token last sent to /user/token");
    assert_rejected("bob", "secret", 1, "the client sent 1; register it with device_flag 1");
    assert_rejected("ann", "secret", 0, "no token is registered for device flag 0; register one");
    assert_rejected("eve___vstr", "", 0, "set customerService.visitorsOn: true");
    node.api().post("/user/device_quit", &json!({"uid": "bob", "device_flag": -1}));
    assert_rejected("bob", "secret", 0, "was revoked; register a new one");
    assert_rejected("bob", "", 0, "sent no token");
}

#[test]
fn enabled_visitor_cannot_write_to_a_user() {
    let node = Node::start_with_defaults(&[("WK_CUSTOMERSERVICE_VISITORSON", "true")]);
    let mut bob = registered(&node, "bob", Transport::Tcp);
    let support = Channel { id: "eve___vstr|shop".to_owned(), kind: 3 };
    let body = json!({"channel_id": support.id, "channel_type": 3, "subscribers": ["bob"]});
    node.api().post("/channel", &body);
    for transport in Transport::ALL {
        let mut eve = Client::connect(&node, "eve___vstr", transport);
        assert_eq!(send(&mut eve, &Channel::person("bob"), br#"{"n":1}"#), NOT_ALLOWED);
        assert_eq!(send(&mut eve, &support, br#"{"n":2}"#), SUCCESS);
        assert_eq!(bob.receive().payload, br#"{"n":2}"#);
    }
    await_log(&node, "eve___vstr", "use a uid without customerService.visitorsSuffix");
}

#[test]
fn users_send_content_but_no_commands() {
    let node = Node::start_with_defaults(&[]);
    let (mut bob, to) = (registered(&node, "bob", Transport::Tcp), Channel::person("bob"));
    let mut eve = registered(&node, "eve", Transport::Tcp);
    assert_eq!(send(&mut eve, &to, COMMAND), NOT_ALLOWED);
    await_log(&node, "eve", "clientCommands does not list this command");
    let contents: [&[u8]; 4] = [
        br#"{"type":1,"content":"{\"type\":99}"}"#,
        br#"{"type":1001,"cmd":"order"}"#,
        b"{\"type\":1,\"content\":\"unescaped\nline\"}",
        b"\x33\x0a\x21\x05\xff\x00{type",
    ];
    for payload in contents {
        assert_eq!(send(&mut eve, &to, payload), SUCCESS, "{}", payload.escape_ascii());
        assert_eq!(bob.receive().payload, payload);
    }
    node.api().send("eve", &to, "backend", COMMAND);
    assert_eq!(bob.receive().payload, COMMAND);
}

#[test]
fn explicit_settings_in_a_file_override_the_defaults() {
    let mut node = Node::prepare(&[]);
    node.use_default_auth();
    let file = node.dir().join("explicit.yaml");
    std::fs::write(&file, "tokenAuthOn: false\nclientCommands: [messageEerase]\n").unwrap();
    node.launch_with(|command| {
        command.arg("--config").arg(&file);
    });
    node.wait_ready();
    for uid in ["eve", "eve___vstr"] {
        let mut client = login(&node, uid, "", 0).unwrap();
        assert_eq!(send(&mut client, &Channel::person("bob"), COMMAND), SUCCESS);
    }
}
