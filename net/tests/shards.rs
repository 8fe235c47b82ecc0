//! Shards among each other and with other threads: rings, wake-ups, timers, the drain.

use std::{
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use jindou_core::{
    effect::{Effect, Event, Inbox, Now, Outbox, StepOutcome},
    model::id::{ConnId, NodeId, SessionAddr, ShardId},
    peer::envelope::Envelope,
    request::{Reply, Request, Target},
};
use jindou_net::{Driver, Handle, Machine, NetSettings, ShardContext, ShardsSettings, start};

use crate::common::{
    self, IDLE, NodeBuilder, NoopExecutor, check_echo, drivers, echo, is_closed, read, wait_until,
    write,
};

/// The drain timeout. A drain that reaches it did not complete normally.
const DRAIN_MS: u64 = 60_000;

fn envelope(number: u64) -> Envelope {
    Envelope::SessionClosed {
        session: SessionAddr { node: NodeId(1), conn: ConnId(number) },
        uid: "".into(),
    }
}

fn number(event: &Event) -> Option<u64> {
    match event {
        Event::Envelope(Envelope::SessionClosed { session, .. }) => Some(session.conn.0),
        _ => None,
    }
}

/// Every shard sends `COUNT` numbered envelopes to every other one, far faster than the rings of 8
/// cells carry them, and checks that each source's numbers come in order and complete.
struct Flood {
    shard: u16,
    shard_count: u16,
    sent: u64,
    got: Vec<u64>,
    done: Arc<AtomicUsize>,
}

const COUNT: u64 = 20_000;

impl Flood {
    fn step(&mut self, inbox: &mut Inbox, outbox: &mut Outbox) -> StepOutcome {
        for event in inbox.events.drain(..) {
            if let Some(number) = number(&event) {
                let source = usize::try_from(number / COUNT).unwrap();
                assert_eq!(number % COUNT, self.got[source]);
                self.got[source] += 1;
                if self.got.iter().sum::<u64>() == COUNT * u64::from(self.shard_count - 1) {
                    self.done.fetch_add(1, Ordering::SeqCst);
                }
            }
        }
        for _ in 0..100 {
            if self.sent == COUNT {
                break;
            }
            let number = u64::from(self.shard) * COUNT + self.sent;
            for to in (0..self.shard_count).filter(|&to| to != self.shard) {
                let envelope = envelope(number);
                outbox.effects.push(Effect::Send { to: ShardId(to), envelope });
            }
            self.sent += 1;
        }
        StepOutcome { more: self.sent < COUNT, wake_at_ms: None }
    }
}

#[test]
fn full_rings_between_three_shards_lose_nothing() {
    for driver in drivers() {
        let done = Arc::new(AtomicUsize::new(0));
        let mut plan = NodeBuilder::new(driver, 3);
        plan.net.mesh.cell_count = 8;
        plan.net.mesh.backlog_count_max = 100;
        plan.net.mesh.take_count_max = 5;
        let counted = Arc::clone(&done);
        let node = plan.start(move |handle: &Handle| {
            let mut flood = Flood {
                shard: handle.shard().0,
                shard_count: 3,
                sent: 0,
                got: vec![0; 3],
                done: counted,
            };
            handle.push(Event::Drain);
            move |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| flood.step(inbox, outbox)
        });
        wait_until(|| done.load(Ordering::SeqCst) == 3, || "the rings are stuck".to_owned());
        assert!(node.sum(|counters| counters.ring_full.get()) > 0);
        node.wait_for(COUNT * 6, |counters| counters.envelopes_in.get());
        // Client reads were suspended by the backlog and have resumed.
        let mut stream = node.connect();
        stream.write_all(b"x").unwrap();
        node.wait_for(1, |counters| counters.bytes_in.get());
    }
}

/// Two shards pass a token back and forth, parking in between.
#[test]
fn a_token_between_parked_shards_is_never_lost() {
    for driver in drivers() {
        let rounds = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&rounds);
        let node = NodeBuilder::new(driver, 2).start(move |handle: &Handle| {
            let other = common::next(handle.shard(), 2);
            if handle.shard().0 == 0 {
                handle.push(Event::Envelope(envelope(0)));
            }
            move |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    if let Some(number) = number(&event).filter(|&number| number < 2_000) {
                        count.store(number, Ordering::SeqCst);
                        let envelope = envelope(number + 1);
                        outbox.effects.push(Effect::Send { to: other, envelope });
                    }
                }
                IDLE
            }
        });
        wait_until(
            || rounds.load(Ordering::SeqCst) == 1_999,
            || format!("stuck at {}", rounds.load(Ordering::SeqCst)),
        );
        assert!(node.sum(|counters| counters.wakeups.get()) > 0);
    }
}

/// Threads fill a queue and wake the shard, at random moments in which it is about to park.
#[test]
fn a_wake_up_is_never_lost() {
    const THREADS: u64 = 3;
    const ITEMS: u64 = 20_000;
    for driver in drivers() {
        let (sender, receiver) = flume::unbounded::<u64>();
        let (wakers, woken) = flume::unbounded();
        let seen = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&seen);
        let node = NodeBuilder::new(driver, 1).start(move |handle: &Handle| {
            wakers.send(handle.waker()).unwrap();
            handle.add_source(move |_| {
                let taken = receiver.try_iter().take(50).count() as u64;
                count.fetch_add(taken, Ordering::SeqCst);
                taken == 50
            });
            echo
        });
        let waker = woken.recv().unwrap();
        let threads: Vec<_> = (0..THREADS)
            .map(|n| {
                let (sender, waker, seen) = (sender.clone(), waker.clone(), Arc::clone(&seen));
                std::thread::spawn(move || {
                    for item in 0..ITEMS {
                        sender.send(item).unwrap();
                        waker.wake();
                        if item % 16 == n {
                            // Let the shard go to sleep now and then.
                            let before = seen.load(Ordering::SeqCst);
                            while seen.load(Ordering::SeqCst) == before && !sender.is_empty() {
                                std::thread::yield_now();
                            }
                        }
                    }
                })
            })
            .collect();
        for thread in threads {
            thread.join().unwrap();
        }
        wait_until(
            || seen.load(Ordering::SeqCst) == THREADS * ITEMS,
            || format!("{} of {} seen", seen.load(Ordering::SeqCst), THREADS * ITEMS),
        );
        assert!(node.sum(|counters| counters.wakeups.get()) > 0);
    }
}

/// A state machine that always has more work must not starve sockets, timers or other threads.
#[test]
fn busy_machine_causes_no_starvation() {
    for driver in drivers() {
        let (sender, receiver) = flume::unbounded::<u8>();
        let (wakers, woken) = flume::unbounded();
        let seen = Arc::new(AtomicU64::new(0));
        let ticks = Arc::new(AtomicU64::new(0));
        let (count, tick_count) = (Arc::clone(&seen), Arc::clone(&ticks));
        let mut plan = NodeBuilder::new(driver, 1);
        // This machine is never idle, so the drain always times out.
        plan.net.drain_ms = 100;
        let node = plan.start(move |handle: &Handle| {
            wakers.send(handle.waker()).unwrap();
            handle.add_source(move |_| {
                count.fetch_add(receiver.try_iter().count() as u64, Ordering::SeqCst);
                false
            });
            monoio::spawn(async move {
                loop {
                    monoio::time::sleep(Duration::from_millis(1)).await;
                    tick_count.fetch_add(1, Ordering::SeqCst);
                }
            });
            |now: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                echo(now, inbox, outbox);
                StepOutcome { more: true, wake_at_ms: None }
            }
        });
        let waker = woken.recv().unwrap();
        let mut stream = node.connect();
        for n in 1..=200 {
            check_echo(&mut stream, b"in between");
            sender.send(0).unwrap();
            waker.wake();
            wait_until(|| seen.load(Ordering::SeqCst) == n, || "the source starves".to_owned());
        }
        wait_until(
            || ticks.load(Ordering::SeqCst) > 20,
            || {
                format!(
                    "timers starve on {driver}: {} {}",
                    ticks.load(Ordering::SeqCst),
                    node.sum(|c| c.turns.get())
                )
            },
        );
        let shards = node.shards.as_ref().unwrap();
        assert!(shards.counters()[0].turns.get() > 100);
    }
}

/// Reads the flags of the system call in which the shard waits, because iowait itself is counted per CPU.
#[test]
fn idle_shard_does_not_count_as_iowait() {
    const NO_IOWAIT: u64 = 1 << 7;
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    for driver in drivers().into_iter().filter(|driver| *driver == jindou_net::DriverKind::IoUring)
    {
        let node = NodeBuilder::new(driver, 1).start(|_| echo);
        check_echo(&mut node.connect(), b"hello");
        let flags = std::cell::Cell::new(None);
        let is_waiting = || {
            flags.set(std::fs::read_dir("/proc/self/task").unwrap().find_map(|task| {
                let call = std::fs::read_to_string(task.ok()?.path().join("syscall")).ok()?;
                let arguments = call.strip_prefix(&format!("{} ", libc::SYS_io_uring_enter))?;
                u64::from_str_radix(arguments.split(' ').nth(3)?.strip_prefix("0x")?, 16).ok()
            }));
            flags.get().is_some()
        };
        wait_until(is_waiting, || "the shard does not wait".to_owned());
        // Distributions backport the flag to older kernels.
        assert!(flags.get().unwrap() & NO_IOWAIT != 0 || version < vec![6, 15]);
    }
}

#[test]
fn step_runs_at_requested_time() {
    // The first delay is never awaited. If the timer stays armed for it, the others time out.
    const DELAYS_MS: [u64; 4] = [60_000, 200, 40, 120];
    for driver in drivers() {
        let node = NodeBuilder::new(driver, 1).start(|_| {
            let mut waiting = Vec::new();
            move |now: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    if let Event::Bytes { conn, range, .. } = event {
                        let delay_ms = DELAYS_MS[usize::from(inbox.bytes[range.start])];
                        waiting.push((now.mono_ms + delay_ms, conn));
                    }
                }
                waiting.retain(|&(at, conn)| {
                    if at <= now.mono_ms {
                        write(outbox, conn, b"!");
                    }
                    at > now.mono_ms
                });
                let wake_at_ms = waiting.iter().map(|&(at, _)| at).min();
                StepOutcome { more: false, wake_at_ms }
            }
        });
        let mut streams = DELAYS_MS.map(|_| node.connect());
        let begin = Instant::now();
        // Later, sooner, in between: the timer must follow.
        for (stream, place) in streams.iter_mut().zip(0_u8..) {
            stream.write_all(&[place]).unwrap();
        }
        for place in [2, 3, 1] {
            read(&mut streams[place], 1);
            let (delay_ms, after) = (DELAYS_MS[place], begin.elapsed());
            assert!(after >= Duration::from_millis(delay_ms - 1), "{delay_ms} ms took {after:?}");
        }
    }
}

#[test]
fn yield_resumes_after_a_turn() {
    for driver in drivers() {
        let right = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&right);
        let _node = NodeBuilder::new(driver, 1).start(move |handle: &Handle| {
            let handle = handle.clone();
            monoio::spawn(async move {
                for _ in 0..100 {
                    let before = handle.counters().turns.get();
                    handle.yield_turn().await;
                    if handle.counters().turns.get() > before {
                        count.fetch_add(1, Ordering::SeqCst);
                    }
                }
            });
            |_: Now, _: &mut Inbox, _: &mut Outbox| IDLE
        });
        wait_until(|| right.load(Ordering::SeqCst) == 100, || "a task did not resume".to_owned());
    }
}

#[test]
fn a_request_gets_its_own_reply() {
    for driver in drivers() {
        let right = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&right);
        let _node = NodeBuilder::new(driver, 1).start(move |handle: &Handle| {
            for n in 0..100_u64 {
                let (handle, count) = (handle.clone(), Arc::clone(&count));
                monoio::spawn(async move {
                    let to = Target::Shard(ShardId(u16::try_from(n).unwrap()));
                    let request = handle.request(to, Request::Metrics);
                    // Dropping a request must be harmless.
                    drop(handle.request(Target::Shard(ShardId(7)), Request::Metrics));
                    if matches!(request.await, Reply::LastSeq(seq) if seq == n) {
                        count.fetch_add(1, Ordering::SeqCst);
                    }
                });
            }
            |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    if let Event::Request { token, to: Target::Shard(shard), .. } = event {
                        let reply = Reply::LastSeq(u64::from(shard.0));
                        outbox.effects.push(Effect::Reply { token, reply });
                    }
                }
                IDLE
            }
        });
        wait_until(|| right.load(Ordering::SeqCst) == 100, || "replies are missing".to_owned());
    }
}

#[test]
fn envelope_to_self_is_delivered() {
    for driver in drivers() {
        let seen = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&seen);
        let _node = NodeBuilder::new(driver, 1).start(move |handle: &Handle| {
            handle.push(Event::Envelope(envelope(0)));
            move |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    if let Some(number) = number(&event).filter(|&number| number < 1000) {
                        count.store(number, Ordering::SeqCst);
                        let envelope = envelope(number + 1);
                        outbox.effects.push(Effect::Send { to: ShardId(0), envelope });
                    }
                }
                IDLE
            }
        });
        wait_until(
            || seen.load(Ordering::SeqCst) == 999,
            || "envelopes were not delivered".to_owned(),
        );
    }
}

#[test]
fn drain_flushes_and_closes_connections() {
    for driver in drivers() {
        let notified = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&notified);
        let mut plan = NodeBuilder::new(driver, 2);
        plan.net.drain_ms = DRAIN_MS;
        let mut node = plan.start(move |_: &Handle| {
            let mut conns = Vec::new();
            move |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    match event {
                        Event::Opened { conn, .. } => {
                            write(outbox, conn, b"hi");
                            conns.push(conn);
                        }
                        Event::Drain => {
                            count.fetch_add(1, Ordering::SeqCst);
                            for &conn in &conns {
                                write(outbox, conn, &vec![b'd'; 500_000]);
                            }
                        }
                        _ => {}
                    }
                }
                IDLE
            }
        });
        let mut streams: Vec<_> = (0..20).map(|_| node.connect()).collect();
        for stream in &mut streams {
            read(stream, 2);
        }
        let shards = node.shards.take().unwrap();
        let begin = Instant::now();
        shards.stop().drain();
        for stream in &mut streams {
            assert!(read(stream, 500_000).iter().all(|&byte| byte == b'd'));
        }
        for stream in &mut streams {
            assert!(is_closed(stream));
        }
        shards.wait().unwrap();
        assert_eq!(notified.load(Ordering::SeqCst), 2);
        assert!(begin.elapsed() < Duration::from_millis(DRAIN_MS));
        assert!(std::net::TcpStream::connect(node.address).is_err(), "still accepting");
    }
}

#[test]
fn drain_waits_for_requests_until_timeout() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.net.drain_ms = 400;
        let mut node = plan.start(|handle: &Handle| {
            // This request never gets a reply.
            let request = handle.request(Target::Shard(ShardId(0)), Request::Metrics);
            monoio::spawn(request);
            |_: Now, inbox: &mut Inbox, _: &mut Outbox| {
                inbox.events.clear();
                IDLE
            }
        });
        let shards = node.shards.take().unwrap();
        let begin = Instant::now();
        shards.stop().drain();
        shards.wait().unwrap();
        let after = begin.elapsed();
        assert!(after >= Duration::from_millis(390), "{after:?}");
    }
}

/// A state machine that is either always idle or never idle long enough to complete a drain.
struct IntermittentMachine {
    begin: Instant,
    /// `None` means always idle.
    last: std::cell::Cell<Option<u128>>,
}

impl Machine for IntermittentMachine {
    fn step(&mut self, _: Now, inbox: &mut Inbox, _: &mut Outbox) -> StepOutcome {
        inbox.events.clear();
        IDLE
    }

    fn is_idle(&self) -> bool {
        let now = self.begin.elapsed().as_millis() / 50;
        self.last.get().is_none_or(|last| {
            self.last.set(Some(now));
            last == now
        })
    }
}

/// A shard that outlived the others would wait forever for their responses.
#[test]
fn shards_finish_drain_together() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 2);
        plan.net.drain_ms = DRAIN_MS;
        let mut node = plan.start(|handle: &Handle| {
            let last = (handle.shard() == ShardId(1)).then_some(0);
            IntermittentMachine { begin: Instant::now(), last: std::cell::Cell::new(last) }
        });
        let shards = node.shards.take().unwrap();
        let begin = Instant::now();
        shards.stop().drain();
        shards.wait().unwrap();
        assert!(begin.elapsed() < Duration::from_millis(DRAIN_MS));
    }
}

#[test]
fn a_panic_in_a_shard_is_reported() {
    for driver in drivers() {
        let settings = ShardsSettings {
            shard_count: 2,
            cpus: Vec::new(),
            driver,
            net: NetSettings::default(),
        };
        let shards = start(&settings, async |context: ShardContext| {
            let shard = context.shard.0;
            let handle = context.handle.clone();
            let machine = move |_: Now, _: &mut Inbox, _: &mut Outbox| -> StepOutcome {
                assert_eq!(shard, 0, "an invariant is broken");
                IDLE
            };
            handle.push(Event::Drain);
            let _ = Driver::new(context, machine, NoopExecutor).unwrap().run().await;
        })
        .unwrap();
        let stop = shards.stop();
        let error = shards.wait().unwrap_err();
        assert!(error.to_string().contains("an invariant is broken"), "{error}");
        stop.drain();
    }
}

/// Sends wait in the ring until the run queue is empty: those of one step must not wait for more steps.
#[test]
fn fan_out_is_flushed_before_next_step() {
    const CONNS: usize = 32;
    const STEPS: usize = 50;
    for driver in drivers() {
        let most = Arc::new(AtomicU64::new(0));
        let waited = Arc::clone(&most);
        let node = NodeBuilder::new(driver, 1).start(move |handle: &Handle| {
            let counters = Arc::clone(handle.counters());
            let (mut conns, mut steps) = (Vec::new(), 0);
            move |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    if let Event::Opened { conn, .. } = event {
                        conns.push(conn);
                    }
                }
                if conns.len() < CONNS || steps == STEPS {
                    return IDLE;
                }
                waited.fetch_max(counters.output_size.get(), Ordering::SeqCst);
                conns.iter().for_each(|&conn| write(outbox, conn, b"x"));
                steps += 1;
                StepOutcome { more: steps < STEPS, wake_at_ms: None }
            }
        });
        let mut streams: Vec<_> = (0..CONNS).map(|_| node.connect()).collect();
        for stream in &mut streams {
            read(stream, STEPS);
        }
        assert_eq!(most.load(Ordering::SeqCst), 0, "{driver}");
    }
}
