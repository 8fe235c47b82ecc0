//! A single-threaded channel for one value.

use local_sync::oneshot;
use openraft_rt::{Oneshot, OneshotSender};

/// [`Oneshot`] within a thread.
#[derive(Debug)]
pub struct LocalOneshot;

/// See [`Oneshot::Sender`].
pub struct Sender<T>(oneshot::Sender<T>);

impl Oneshot for LocalOneshot {
    type Sender<T> = Sender<T>;
    type Receiver<T> = oneshot::Receiver<T>;
    type ReceiverError = oneshot::error::RecvError;

    fn channel<T>() -> (Sender<T>, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Sender(sender), receiver)
    }
}

impl<T> OneshotSender<T> for Sender<T> {
    fn send(self, value: T) -> Result<(), T> {
        self.0.send(value)
    }
}
