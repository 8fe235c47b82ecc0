//! openraft's runtime on a shard: monoio with single-threaded channels.
//!
//! openraft publishes its state on about twenty channels per entry. tokio's channels would take at
//! least one needless lock each time.
//!
//! On a thread that calls [`simulate`], the simulation provides time and tasks. So openraft is
//! compiled once for both nodes and simulations.

mod instant;
mod join;
mod mpsc;
mod mutex;
mod oneshot;
mod sleep;
mod tasks;
mod watch;

use std::{
    cell::Cell,
    convert::Infallible,
    future::Future,
    task::{Context, Waker},
    time::Duration,
};

use futures::future::LocalBoxFuture;
use monoio::{FusionDriver, RuntimeBuilder};
use openraft::{AsyncRuntime, Instant as _};
use rand::{SeedableRng as _, rngs::SmallRng};

pub(crate) use self::instant::Instant;
pub use self::tasks::{install_task_queue, run_tasks_woken_by};
use self::{
    join::JoinHandle,
    mpsc::LocalMpsc,
    mutex::Mutex,
    oneshot::LocalOneshot,
    sleep::{Elapsed, Sleep, Timeout},
    tasks::TaskQueue,
    watch::LocalWatch,
};

/// The clock, tasks and RNG of a simulation. Times are nanoseconds on the caller's clock.
pub trait Simulation {
    /// The current time.
    fn now_ns(&self) -> u64;
    /// Spawns a task.
    fn spawn(&self, task: LocalBoxFuture<'static, ()>);
    /// Sleeps until the given time.
    fn sleep_until(&self, at_ns: u64) -> LocalBoxFuture<'static, ()>;
    /// Generates a random number.
    fn random_u64(&self) -> u64;
    /// Runs a task to completion in a new simulation.
    fn block_on(&self, task: LocalBoxFuture<'_, ()>);
}

thread_local! {
    static SIMULATION: Cell<Option<&'static dyn Simulation>> = const { Cell::new(None) };
}

/// Switches this thread to a simulation.
pub fn simulate(simulation: &'static dyn Simulation) {
    SIMULATION.set(Some(simulation));
}

/// Spawns a detached task.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    spawn_boxed(Box::pin(task));
}

fn spawn_boxed(task: LocalBoxFuture<'static, ()>) {
    match (SIMULATION.get(), TaskQueue::current()) {
        (Some(simulation), _) => simulation.spawn(task),
        (None, Some(queue)) => queue.spawn(task),
        (None, None) => drop(monoio::spawn(task)),
    }
}

/// Like [`spawn`], but polls the task immediately, so that the work before its first suspension
/// runs in call order.
pub(crate) fn run_now(task: impl Future<Output = ()> + 'static) {
    let mut task: LocalBoxFuture<'static, ()> = Box::pin(task);
    if let Some(queue) = TaskQueue::current() {
        queue.start(task);
    } else if task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        spawn_boxed(task);
    }
}

/// openraft's runtime, backed by monoio or a simulation.
#[derive(Debug)]
pub struct Runtime;

impl AsyncRuntime for Runtime {
    type JoinError = Infallible;
    type JoinHandle<T: 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R>> = Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = LocalMpsc;
    type Watch = LocalWatch;
    type Oneshot = LocalOneshot;
    type Mutex<T: 'static> = Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + 'static,
        T::Output: 'static,
    {
        let (task, handle) = join::task(future);
        spawn(task);
        handle
    }

    fn sleep(duration: Duration) -> Sleep {
        Sleep::until(Instant::now() + duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        Sleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R>>(deadline: Instant, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep_until(deadline))
    }

    fn is_panic(join_error: &Infallible) -> bool {
        match *join_error {}
    }

    fn thread_rng() -> SmallRng {
        match SIMULATION.get() {
            Some(simulation) => SmallRng::seed_from_u64(simulation.random_u64()),
            None => SmallRng::from_rng(&mut rand::rng()),
        }
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    /// For tests: a shard thread builds its own monoio runtime.
    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        let Some(simulation) = SIMULATION.get() else {
            let runtime = RuntimeBuilder::<FusionDriver>::new().enable_all().build();
            #[expect(clippy::expect_used, reason = "the trait cannot return an error")]
            return runtime.expect("monoio starts").block_on(future);
        };
        let mut done = None;
        simulation.block_on(Box::pin(async { done = Some(future.await) }));
        #[expect(clippy::expect_used, reason = "the task has completed")]
        done.expect("the simulation has run the task")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_openraft_runtime_suite() {
        openraft_rt::testing::Suite::<Runtime>::test_all();
    }

    #[test]
    fn sleep_polled_before_spawn_is_woken() {
        Runtime::new(1).block_on(async {
            let (woken, has_woken) = futures::channel::oneshot::channel();
            run_now(async move {
                Runtime::sleep(Duration::from_millis(20)).await;
                let _ = woken.send(());
            });
            assert_eq!(Runtime::timeout(Duration::from_secs(30), has_woken).await, Ok(Ok(())));
        });
    }
}
