//! A node falls back to epoll and reports the reason when seccomp blocks io_uring, as Docker's
//! default profile does. Each case runs in its own process because filters cannot be removed.

#![expect(unsafe_code, reason = "tests")]

use std::process::Command;

use jindou_net::{DriverChoice, DriverKind, probe};

use crate::common::{NodeBuilder, check_echo, echo};

const ERROR: &str = "JINDOU_TEST_ERROR";

/// Makes io_uring's three system calls fail with `error`, in all threads to come.
fn forbid(error: u32) {
    let statement = |code: u32, k: u32, jt: u8, jf: u8| libc::sock_filter {
        code: u16::try_from(code).unwrap(),
        jt,
        jf,
        k,
    };
    // Loads the system call number; 425 to 427 are io_uring on every architecture.
    let mut filter = [
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, 425, 0, 2),
        statement(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, 427, 1, 0),
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ERRNO | error, 0, 0),
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0, 0),
    ];
    let program = libc::sock_fprog { len: 5, filter: filter.as_mut_ptr() };
    // SAFETY: the program and its filter outlive the calls.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        let mode = libc::SECCOMP_MODE_FILTER;
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program), 0);
    }
}

#[test]
fn under_a_filter() {
    let Ok(error) = std::env::var(ERROR) else {
        return;
    };
    forbid(error.parse().unwrap());
    assert!(probe(DriverChoice::IoUring, 2).is_err());
    let found = probe(DriverChoice::Auto, 2).unwrap();
    assert_eq!(found.kind, DriverKind::Epoll);
    println!("because: {}", found.reason.unwrap());
    let node = NodeBuilder::new(found.kind, 2).start(|_| echo);
    check_echo(&mut node.connect(), b"on epoll");
}

#[test]
fn falls_back_to_epoll_with_reason() {
    for (error, reason) in
        [(libc::EPERM, "forbidden"), (libc::ENOSYS, "not supported by this kernel")]
    {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "seccomp::under_a_filter", "--nocapture"])
            .env(ERROR, error.to_string())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
        assert!(text.contains(&format!("because: {reason}")), "{text}");
    }
}
