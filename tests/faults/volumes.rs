//! Scenarios in which a real file system hangs or fills up.

use std::{
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Instant,
};

use jindou_history::Kind;
use jindou_testkit::{api::Api, client::Channel, eventually, http};

use crate::runner::Run;

const STALLED: &str = "disk stalled";

/// Every write to the file system blocks until this is dropped.
struct Frozen(PathBuf);

impl Frozen {
    fn new(run: &Run<'_, '_>, index: usize) -> Self {
        let path = run.cluster.volumes[index].path();
        fsfreeze("--freeze", path);
        Self(path.to_owned())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        fsfreeze("--unfreeze", &self.0);
    }
}

fn fsfreeze(action: &str, path: &Path) {
    assert!(Command::new("fsfreeze").arg(action).arg(path).status().unwrap().success());
}

/// Waits until sends through a node get this HTTP status, in enough new chats to cover the slots.
fn await_sends(run: &Run<'_, '_>, index: usize, status: u16) {
    let (api, round) = (&run.cluster[index].api(), run.world.now());
    thread::scope(|scope| {
        for number in 0..48 {
            let message =
                Api::message("ann", &Channel::person(&format!("{round}-{number}")), "1", b"hello");
            let send = move || {
                api.try_post("/message/send", &message).ok().filter(|reply| reply.status == status)
            };
            scope.spawn(move || eventually(&format!("status {status} for chat {number}"), send));
        }
    });
}

/// The node reports the stall, the others serve everything, and it rejoins automatically.
pub fn hung_disk(run: &mut Run<'_, '_>) {
    let order = run.shuffled_nodes();
    let fault = run.fault(Kind::Cut, &order[..1], true);
    let (frozen, start) = (Frozen::new(run, order[0]), Instant::now());
    let victim = &run.cluster[order[0]];
    eventually("the node reports its disk", || {
        let reply = http::request(&victim.api_address(), "GET", "/health", b"").ok()?;
        (reply.status == 500 && reply.text().contains(STALLED) && victim.log().contains(STALLED))
            .then_some(())
    });
    let reported = start.elapsed();
    await_sends(run, order[1], 200);
    println!("         reported after {reported:.1?}, all served after {:.1?}", start.elapsed());
    for index in &order[1..] {
        run.cluster[*index].wait_ready();
    }
    run.wait_between_faults();
    drop(frozen);
    run.cluster[order[0]].wait_ready();
    run.world.healed(fault);
}

/// Writes take up to two seconds, for longer than the stall timeout. The node stays in service.
pub fn slow_disk(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let fault = run.fault(Kind::Slow, &[victim], true);
    for _ in 0..4 {
        let frozen = Frozen::new(run, victim);
        run.wait(1500, 2000);
        run.cluster[victim].api().get("/health");
        drop(frozen);
        run.wait(200, 300);
    }
    assert!(!run.cluster[victim].log().contains(STALLED));
    run.world.healed(fault);
}

/// Below half the reserve, which is half of these file systems.
const LITTLE_SPACE: u64 = 200 << 20;

/// One disk fills up, which stops nothing.
pub fn one_disk_fills(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let fault = run.fault(Kind::DiskFull, &[victim], true);
    run.cluster.volumes[victim].fill(LITTLE_SPACE);
    run.wait_past_failover();
    await_sends(run, victim, 200);
    run.cluster.volumes[victim].free();
    run.world.healed(fault);
}

/// All disks fill up: sends are rejected, a node restarts, and sends resume when space returns.
pub fn all_disks_fill(run: &mut Run<'_, '_>) {
    let all = run.shuffled_nodes();
    let fault = run.fault(Kind::DiskFull, &all, false);
    run.cluster.volumes.iter().for_each(|volume| volume.fill(LITTLE_SPACE));
    await_sends(run, all[0], 507);
    let restart = run.fault(Kind::Kill, &all[..1], false);
    run.cluster[all[0]].kill();
    run.cluster[all[0]].restart();
    run.world.healed(restart);
    run.wait_between_faults();
    run.cluster.volumes.iter().for_each(|volume| volume.free());
    all.iter().for_each(|index| await_sends(run, *index, 200));
    run.world.healed(fault);
}
