//! Running under operating-system restrictions: io_uring memory, socket families, CPU affinity and
//! descriptor inheritance.

use std::{
    fs,
    net::UdpSocket,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use jindou_testkit::{
    client::{Channel, Client, Transport},
    node::Node,
    server_binary,
};
use nix::{
    fcntl::OFlag,
    ifaddrs::getifaddrs,
    libc::{self, sock_filter},
};

const ENTRIES: &str = "JINDOU_TEST_RING_ENTRIES";

/// Loads a word of `seccomp_data`: the syscall number at offset 0, or the low half of the first
/// argument at 16.
const LOAD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
const IS: u32 = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
const RETURN: u32 = libc::BPF_RET | libc::BPF_K;

fn statement(code: u32, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code: code as u16, jt, jf, k }
}

fn deny(error: i32) -> sock_filter {
    statement(RETURN, libc::SECCOMP_RET_ERRNO | error.cast_unsigned(), 0, 0)
}

fn allow() -> sock_filter {
    statement(RETURN, libc::SECCOMP_RET_ALLOW, 0, 0)
}

/// Makes larger rings fail with `ENOMEM` in this thread, including after `exec`.
fn forbid_rings_above(entry_count: u32) {
    install_seccomp_filter(&mut [
        statement(LOAD, 0, 0, 0),
        statement(IS, libc::SYS_io_uring_setup as u32, 0, 3),
        statement(LOAD, 16, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, entry_count, 0, 1),
        deny(libc::ENOMEM),
        allow(),
    ]);
}

/// Allows only these socket families, like systemd's `RestrictAddressFamilies=`.
fn allow_sockets(families: &[i32]) {
    let mut filter = vec![
        statement(LOAD, 0, 0, 0),
        statement(IS, libc::SYS_socket as u32, 1, 0),
        allow(),
        statement(LOAD, 16, 0, 0),
    ];
    for family in families {
        filter.extend([statement(IS, family.cast_unsigned(), 0, 1), allow()]);
    }
    filter.push(deny(libc::EAFNOSUPPORT));
    install_seccomp_filter(&mut filter);
}

#[expect(unsafe_code, reason = "installs a seccomp filter")]
fn install_seccomp_filter(filter: &mut [sock_filter]) {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the program and its filter outlive the calls.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        let mode = libc::SECCOMP_MODE_FILTER;
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program), 0);
    }
}

/// The child process of [`falls_back_when_ring_memory_is_low`].
#[test]
fn exec_node_with_ring_limit() {
    if let Ok(entry_count) = std::env::var(ENTRIES) {
        forbid_rings_above(entry_count.parse().unwrap());
        panic!("{}", Command::new(server_binary()).exec());
    }
}

/// As on Linux 5.7 to 5.11 without CAP_IPC_LOCK.
#[test]
fn falls_back_when_ring_memory_is_low() {
    io_uring::IoUring::new(1).expect("this test needs io_uring");
    for (entry_count, expected) in
        [("1000", "using small io_uring rings"), ("100", "cannot allocate io_uring rings")]
    {
        let mut node = Node::prepare(&[("WK_DRIVER", "auto")]);
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args([
            "--exact",
            "operations::os_restrictions::exec_node_with_ring_limit",
            "--nocapture",
        ]);
        test.env(ENTRIES, entry_count).env("JINDOU_TEST_BINARY", server_binary());
        node.launch_via(test);
        node.wait_ready();
        let mut ann = Client::connect(&node, "ann", Transport::Tcp);
        ann.deliver(&Channel::person("bob"), "one", b"hello");
        assert!(node.log().contains(expected), "{}", node.log());
    }
}

/// The systemd unit must let the node enumerate local addresses for `/route`.
#[test]
fn systemd_unit_allows_required_sockets() {
    let unit = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/jindou.service"));
    let unit = unit.unwrap();
    let families = unit.lines().find_map(|line| line.strip_prefix("RestrictAddressFamilies="));
    let number = |name: &str| match name {
        "AF_UNIX" => libc::AF_UNIX,
        "AF_INET" => libc::AF_INET,
        "AF_INET6" => libc::AF_INET6,
        "AF_NETLINK" => libc::AF_NETLINK,
        name => panic!("{name}"),
    };
    let families: Vec<i32> = families.unwrap().split_whitespace().map(number).collect();
    // The filter applies only to this thread.
    let found = thread::spawn(move || {
        allow_sockets(&families);
        assert!(UdpSocket::bind("127.0.0.1:0").is_ok());
        getifaddrs().map(|all| all.count())
    });
    assert!(found.join().unwrap().unwrap() > 0);
}

/// Several small nodes on one machine must not all be pinned to its first CPU.
#[test]
fn small_node_is_unpinned_by_default() {
    assert!(thread::available_parallelism().unwrap().get() >= 2, "this test needs two CPUs");
    let cpus_of = |pinning| {
        let node = Node::start_with(&[("WK_SHARDS", "1"), ("WK_PINNING", pinning)]);
        let cpus = |task: &str| {
            let status = fs::read_to_string(format!("/proc/{}/task/{task}/status", node.pid()));
            let status = status.ok()?;
            let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?;
            Some((status.starts_with("Name:\tshard-0\n"), list.trim().to_owned()))
        };
        let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
        // A thread may exit before its status is read.
        let mut tasks = tasks.filter_map(|task| cpus(task.ok()?.file_name().to_str()?));
        let shard = tasks.find(|(is_shard, _)| *is_shard).unwrap();
        (shard.1, cpus(&node.pid().to_string()).unwrap().1)
    };
    let (shard, process) = cpus_of("auto");
    assert_eq!(shard, process);
    let (shard, _) = cpus_of("always");
    assert!(shard.parse::<usize>().is_ok(), "{shard}");
}

/// A plugin could otherwise read inherited sockets and keep them open.
#[test]
fn sockets_are_close_on_exec() {
    let node = Node::start_with(&[("WK_SHARDS", "1")]);
    let clients = Transport::ALL
        .map(|transport| Client::connect(&node, &format!("{transport:?}"), transport));
    let process = PathBuf::from(format!("/proc/{}", node.pid()));
    let flags_of_socket = |fd: fs::DirEntry| {
        let to = fs::read_link(fd.path()).ok()?;
        let is_inherited = fs::read_link(Path::new("/proc/self/fd").join(fd.file_name()))
            .is_ok_and(|own| own == to);
        if is_inherited || !to.to_string_lossy().starts_with("socket:") {
            return None;
        }
        let info = fs::read_to_string(process.join("fdinfo").join(fd.file_name())).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        i32::from_str_radix(flags.trim(), 8).ok().map(OFlag::from_bits_truncate)
    };
    let all: Vec<_> =
        fs::read_dir(process.join("fd")).unwrap().flatten().filter_map(flags_of_socket).collect();
    assert!(all.len() > clients.len(), "{all:?}");
    assert!(all.iter().all(|flags| flags.contains(OFlag::O_CLOEXEC)), "{all:?}");
}
