//! A single-threaded executor for tasks, timers and processes, under virtual time.
//!
//! It never blocks: when no task is ready, the clock jumps to the next timer. The RNG picks the
//! next ready task, so the seed determines the order of events.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    future::Future,
    mem,
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use jindou_cluster::simulate;

use super::{SimRng, Thread, clock::Clock};

/// A simulated process, or [`WORLD`] for the network, disks and clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(u32);

/// Owns everything outside the nodes. It is never killed and its clock is exact.
pub const WORLD: ProcessId = ProcessId(0);

/// Polls without time passing after which the simulation counts as stuck.
const POLL_COUNT_MAX: u64 = 3_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TaskId {
    index: usize,
    generation: u64,
}

type Work = Pin<Box<dyn Future<Output = ()>>>;

struct Task {
    generation: u64,
    owner: ProcessId,
    /// `None` while it is being polled.
    work: Option<(Work, Waker)>,
    signal: Arc<TaskWaker>,
}

/// A task's waker. `Wake` requires thread safety, although there is only one thread.
struct TaskWaker {
    task: TaskId,
    is_woken: AtomicBool,
    woken: Arc<Mutex<Vec<TaskId>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::Relaxed) {
            self.woken.lock().unwrap_or_else(PoisonError::into_inner).push(self.task);
        }
    }
}

/// A timer's deadline and a tie-breaking sequence number.
pub(super) type TimerId = (u64, u64);

enum Timer {
    Wake(Waker),
    Run(ProcessId, Box<dyn FnOnce()>),
}

/// Work deferred until a paused process resumes.
enum Parked {
    Task(TaskId),
    Run(Box<dyn FnOnce()>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Paused,
    Dead { since_ns: u64 },
}

struct Process {
    state: State,
    clock: Clock,
    parked: Vec<Parked>,
}

struct Inner {
    now_ns: Cell<u64>,
    tasks: RefCell<Vec<Option<Task>>>,
    free: RefCell<Vec<usize>>,
    next_generation: Cell<u64>,
    ready: RefCell<VecDeque<TaskId>>,
    woken: Arc<Mutex<Vec<TaskId>>>,
    timers: RefCell<BTreeMap<TimerId, Timer>>,
    timer_count: Cell<u64>,
    processes: RefCell<Vec<Process>>,
    current: Cell<ProcessId>,
    rng: RefCell<SimRng>,
    /// The number of ready tasks among which the next is picked; 1 means FIFO.
    scheduler_window: Cell<usize>,
    polls: Cell<u64>,
}

thread_local! {
    static CURRENT: RefCell<Option<Executor>> = const { RefCell::new(None) };
}

/// A handle to the simulation of this thread.
#[derive(Clone)]
pub struct Executor(Rc<Inner>);

impl Executor {
    /// Creates an empty executor at time 0.
    pub fn new(rng: SimRng) -> Self {
        let world = Process { state: State::Running, clock: Clock::default(), parked: Vec::new() };
        Self(Rc::new(Inner {
            now_ns: Cell::new(0),
            tasks: RefCell::default(),
            free: RefCell::default(),
            next_generation: Cell::new(0),
            ready: RefCell::default(),
            woken: Arc::default(),
            timers: RefCell::default(),
            timer_count: Cell::new(0),
            processes: RefCell::new(vec![world]),
            current: Cell::new(WORLD),
            rng: RefCell::new(rng),
            scheduler_window: Cell::new(1),
            polls: Cell::new(0),
        }))
    }

    /// The executor running on this thread.
    ///
    /// # Panics
    /// Outside [`Executor::block_on`].
    #[track_caller]
    pub fn current() -> Self {
        Self::try_current().expect("only within a simulation")
    }

    /// Like [`Self::current`], but returns `None` outside a simulation.
    pub fn try_current() -> Option<Self> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Picks the next task randomly among the first `count` ready ones.
    pub fn set_scheduler_window(&self, count: usize) {
        self.0.scheduler_window.set(count.max(1));
    }

    /// Simulation time in nanoseconds.
    pub fn now_ns(&self) -> u64 {
        self.0.now_ns.get()
    }

    /// The current process's local time.
    pub(super) fn local_ns(&self) -> u64 {
        let processes = self.0.processes.borrow();
        processes[self.0.current.get().index()].clock.to_local(self.now_ns())
    }

    /// Converts the current process's local time to simulation time.
    pub(super) fn global_ns(&self, local_ns: u64) -> u64 {
        let processes = self.0.processes.borrow();
        processes[self.0.current.get().index()].clock.to_global(local_ns)
    }

    /// Generates a random number for openraft.
    pub(super) fn random(&self) -> u64 {
        self.0.rng.borrow_mut().next()
    }

    // ---- processes ----

    /// Creates a process. It owns the tasks spawned within [`Executor::enter`] and their
    /// descendants.
    pub fn start(&self, clock: Clock) -> ProcessId {
        let mut processes = self.0.processes.borrow_mut();
        processes.push(Process { state: State::Running, clock, parked: Vec::new() });
        ProcessId(u32::try_from(processes.len() - 1).expect("few processes"))
    }

    /// Runs `work` as part of a process.
    pub fn enter<T>(&self, process: ProcessId, work: impl FnOnce() -> T) -> T {
        let before = self.0.current.replace(process);
        let done = work();
        self.0.current.set(before);
        done
    }

    /// The current process.
    pub fn process(&self) -> ProcessId {
        self.0.current.get()
    }

    /// Kills another process and drops its tasks.
    pub fn kill(&self, process: ProcessId) {
        assert!(
            process != WORLD && self.process() != process,
            "cannot kill the current process or WORLD"
        );
        let parked = {
            let dead = &mut self.0.processes.borrow_mut()[process.index()];
            dead.state = State::Dead { since_ns: self.now_ns() };
            mem::take(&mut dead.parked)
        };
        let is_of = |task: &Option<Task>| task.as_ref().is_some_and(|task| task.owner == process);
        let indexes: Vec<usize> = {
            let tasks = self.0.tasks.borrow();
            (0..tasks.len()).filter(|index| is_of(&tasks[*index])).collect()
        };
        // Destructors may wake tasks, spawn them or cancel timers.
        self.enter(process, || {
            drop(parked);
            for index in indexes {
                let task = self.0.tasks.borrow_mut()[index].take();
                drop(task);
                self.0.free.borrow_mut().push(index);
            }
        });
    }

    /// Suspends a process. Its clock keeps running.
    pub fn pause(&self, process: ProcessId) {
        self.change(process, State::Running, State::Paused);
    }

    /// Resumes a process and runs its deferred work.
    pub fn resume(&self, process: ProcessId) {
        if !self.change(process, State::Paused, State::Running) {
            return;
        }
        let parked = mem::take(&mut self.0.processes.borrow_mut()[process.index()].parked);
        for one in parked {
            match one {
                Parked::Task(task) => self.0.ready.borrow_mut().push_back(task),
                Parked::Run(run) => self.enter(process, run),
            }
        }
    }

    fn change(&self, process: ProcessId, from: State, to: State) -> bool {
        let state = &mut self.0.processes.borrow_mut()[process.index()].state;
        let is_so = *state == from;
        if is_so {
            *state = to;
        }
        is_so
    }

    // ---- tasks and timers ----

    /// When a process was killed, if it was.
    pub fn killed_ns(&self, process: ProcessId) -> Option<u64> {
        match self.0.processes.borrow()[process.index()].state {
            State::Dead { since_ns } => Some(since_ns),
            State::Running | State::Paused => None,
        }
    }

    /// Spawns a task in the current process.
    pub fn spawn(&self, work: impl Future<Output = ()> + 'static) {
        let owner = self.process();
        if self.killed_ns(owner).is_some() {
            return;
        }
        let generation = self.0.next_generation.get();
        self.0.next_generation.set(generation + 1);
        let index = self.0.free.borrow_mut().pop();
        let mut tasks = self.0.tasks.borrow_mut();
        let index = index.unwrap_or_else(|| {
            tasks.push(None);
            tasks.len() - 1
        });
        let task = TaskId { index, generation };
        let signal = Arc::new(TaskWaker {
            task,
            is_woken: AtomicBool::new(false),
            woken: self.0.woken.clone(),
        });
        let work: Work = Box::pin(work);
        let waker = Waker::from(signal.clone());
        waker.wake_by_ref();
        tasks[index] = Some(Task { generation, owner, work: Some((work, waker)), signal });
    }

    /// Runs `work` in `process` after a simulation-time delay, unless it has been killed.
    pub fn after(&self, process: ProcessId, delay_ns: u64, work: impl FnOnce() + 'static) {
        self.set_timer(self.now_ns() + delay_ns, Timer::Run(process, Box::new(work)));
    }

    fn set_timer(&self, at_ns: u64, timer: Timer) -> TimerId {
        let count = self.0.timer_count.get();
        self.0.timer_count.set(count + 1);
        self.0.timers.borrow_mut().insert((at_ns, count), timer);
        (at_ns, count)
    }

    pub(super) fn wake_at(&self, at_ns: u64, waker: Waker) -> TimerId {
        self.set_timer(at_ns, Timer::Wake(waker))
    }

    pub(super) fn cancel(&self, timer: TimerId) {
        let timer = self.0.timers.borrow_mut().remove(&timer);
        drop(timer);
    }

    // ---- the loop ----

    /// Runs the simulation until `work` completes.
    ///
    /// # Panics
    /// On a deadlock, or on a livelock in which time does not advance.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        simulate(&Thread);
        let before = CURRENT.with(|current| current.borrow_mut().replace(self.clone()));
        let _restore = Restore(before);
        let mut work = pin!(work);
        // A sentinel index.
        let task = TaskId { index: usize::MAX, generation: 0 };
        let signal = Arc::new(TaskWaker {
            task,
            is_woken: AtomicBool::new(true),
            woken: self.0.woken.clone(),
        });
        let waker = Waker::from(signal.clone());
        loop {
            if signal.is_woken.swap(false, Ordering::Relaxed)
                && let Poll::Ready(done) = work.as_mut().poll(&mut Context::from_waker(&waker))
            {
                return done;
            }
            while !signal.is_woken.load(Ordering::Relaxed) {
                if !self.poll_one() {
                    assert!(self.advance(), "deadlock: no ready tasks or timers");
                }
            }
        }
    }

    /// Polls one ready task. Returns false if there is none.
    fn poll_one(&self) -> bool {
        let inner = &self.0;
        let next = {
            let mut ready = inner.ready.borrow_mut();
            let mut woken = inner.woken.lock().unwrap_or_else(PoisonError::into_inner);
            if !woken.is_empty() {
                // Libraries may wake in any order.
                woken.sort_unstable();
                ready.extend(woken.drain(..));
            }
            drop(woken);
            let count = ready.len().min(inner.scheduler_window.get());
            let index = if count > 1 { inner.rng.borrow_mut().below(count) } else { 0 };
            ready.remove(index)
        };
        let Some(id) = next else { return false };
        if id.index == usize::MAX {
            return true;
        }
        let (owner, (mut work, waker)) = {
            let mut tasks = inner.tasks.borrow_mut();
            let task = tasks[id.index].as_mut().filter(|task| task.generation == id.generation);
            let Some(task) = task else { return true };
            let process = &mut inner.processes.borrow_mut()[task.owner.index()];
            if process.state == State::Paused {
                process.parked.push(Parked::Task(id));
                return true;
            }
            let Some(work) = task.work.take() else { return true };
            task.signal.is_woken.store(false, Ordering::Relaxed);
            (task.owner, work)
        };
        inner.polls.set(inner.polls.get() + 1);
        assert!(
            inner.polls.get() < POLL_COUNT_MAX,
            "livelock: tasks keep running without time advancing"
        );
        let poll = self.enter(owner, || {
            let poll = work.as_mut().poll(&mut Context::from_waker(&waker));
            if poll.is_pending() {
                return Some(work);
            }
            drop(work);
            None
        });
        let mut tasks = inner.tasks.borrow_mut();
        match (poll, tasks[id.index].as_mut().filter(|task| task.generation == id.generation)) {
            (Some(work), Some(task)) => task.work = Some((work, waker)),
            (None, Some(_)) => {
                tasks[id.index] = None;
                inner.free.borrow_mut().push(id.index);
            }
            // It was killed meanwhile.
            (work, None) => {
                drop(tasks);
                drop(work);
            }
        }
        true
    }

    /// Advances time to the next timer. Returns false if there is none.
    fn advance(&self) -> bool {
        let Some(((at_ns, _), timer)) = self.0.timers.borrow_mut().pop_first() else {
            return false;
        };
        if at_ns > self.now_ns() {
            self.0.now_ns.set(at_ns);
            self.0.polls.set(0);
        }
        match timer {
            Timer::Wake(waker) => waker.wake(),
            Timer::Run(process, run) => {
                let state = self.0.processes.borrow()[process.index()].state;
                match state {
                    State::Running => self.enter(process, run),
                    State::Paused => {
                        let mut processes = self.0.processes.borrow_mut();
                        processes[process.index()].parked.push(Parked::Run(run));
                    }
                    State::Dead { .. } => drop(run),
                }
            }
        }
        true
    }
}

impl ProcessId {
    fn index(self) -> usize {
        self.0 as usize
    }
}

/// Restores the thread's previous executor on drop.
struct Restore(Option<Executor>);

impl Drop for Restore {
    fn drop(&mut self) {
        let before = self.0.take();
        let ended = CURRENT.with(|current| mem::replace(&mut *current.borrow_mut(), before));
        drop(ended);
    }
}
