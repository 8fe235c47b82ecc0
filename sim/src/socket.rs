//! A simulated client socket: an ordered byte stream in each direction.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

use jindou_core::id::ConnId;

use crate::{
    runtime::{Dice, Executor, Notify, ProcessId, WORLD},
    shard::Desk,
};

const MICROSECOND: u64 = 1_000;

/// Input received by one end of a socket.
#[derive(Debug)]
pub enum Heard {
    /// Bytes, as the other end wrote them.
    Bytes(Vec<u8>),
    /// The other end has closed, or its host resets the connection.
    End,
}

/// A client connection. The client's end runs outside all nodes.
pub struct Socket {
    process: ProcessId,
    desk: RefCell<Option<(Rc<Desk>, ConnId)>>,
    /// The client's unread input, with arrival times.
    heard: RefCell<VecDeque<(Heard, u64)>>,
    notify: Notify,
    dice: RefCell<Dice>,
    /// When the last bytes each way arrive.
    there_ns: Cell<u64>,
    back_ns: Cell<u64>,
    /// Input buffered while the node has paused reading.
    unread: RefCell<Option<Vec<Heard>>>,
    /// When the node last resumed reading.
    resumed_ns: Cell<u64>,
}

impl Socket {
    /// Connects to a shard of a process.
    pub fn connect(process: ProcessId, desk: &Rc<Desk>, dice: Dice) -> Rc<Self> {
        let socket = Rc::new(Self {
            process,
            desk: RefCell::new(None),
            heard: RefCell::default(),
            notify: Notify::default(),
            dice: RefCell::new(dice),
            there_ns: Cell::new(0),
            back_ns: Cell::new(0),
            unread: RefCell::default(),
            resumed_ns: Cell::new(0),
        });
        let (accepted, desk) = (socket.clone(), desk.clone());
        socket.send(move || {
            let conn = desk.accept(&accepted);
            *accepted.desk.borrow_mut() = Some((desk, conn));
        });
        socket
    }

    fn delay(&self, last_ns: &Cell<u64>) -> u64 {
        let now_ns = Executor::current().now_ns();
        let way_ns = self.dice.borrow_mut().between(20, 600) * MICROSECOND;
        let due_ns = (now_ns + way_ns).max(last_ns.get());
        last_ns.set(due_ns);
        due_ns - now_ns
    }

    fn send(&self, work: impl FnOnce() + 'static) {
        // There is no executor after the run has finished.
        if let Some(executor) = Executor::try_current() {
            executor.after(self.process, self.delay(&self.there_ns), work);
        }
    }

    /// The client writes.
    pub fn write(self: &Rc<Self>, bytes: Vec<u8>) {
        let socket = self.clone();
        self.send(move || socket.reach_node(Heard::Bytes(bytes)));
    }

    /// The client closes.
    pub fn close(self: &Rc<Self>) {
        let socket = self.clone();
        self.send(move || socket.reach_node(Heard::End));
    }

    fn reach_node(&self, input: Heard) {
        if let Some(unread) = &mut *self.unread.borrow_mut() {
            return unread.push(input);
        }
        match input {
            Heard::Bytes(bytes) => {
                if let Some((desk, conn)) = &*self.desk.borrow() {
                    desk.bytes(*conn, &bytes);
                }
            }
            Heard::End => {
                if let Some((desk, conn)) = self.desk.take() {
                    desk.closed(conn);
                }
            }
        }
    }

    /// The node stops or resumes reading. While paused it does not notice a close either.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        if is_paused {
            self.unread.borrow_mut().get_or_insert_default();
        } else {
            self.resumed_ns.set(Executor::current().now_ns());
            self.unread.take().into_iter().flatten().for_each(|input| self.reach_node(input));
        }
    }

    /// Whether reading was paused at any time since then.
    pub fn was_paused_since(&self, since_ns: u64) -> bool {
        self.unread.borrow().is_some() || self.resumed_ns.get() > since_ns
    }

    /// Waits for the client's next input and its arrival time.
    pub async fn next(&self) -> (Heard, u64) {
        loop {
            match self.take() {
                Some(heard) => return heard,
                None => self.notify.wait().await,
            }
        }
    }

    /// Returns input that has already arrived.
    pub fn take(&self) -> Option<(Heard, u64)> {
        self.heard.borrow_mut().pop_front()
    }

    pub(crate) fn write_from_node(self: &Rc<Self>, bytes: &[u8]) {
        self.arrive(Heard::Bytes(bytes.to_vec()));
    }

    pub(crate) fn close_from_node(self: &Rc<Self>) {
        self.arrive(Heard::End);
    }

    fn arrive(self: &Rc<Self>, heard: Heard) {
        let (socket, delay_ns) = (self.clone(), self.delay(&self.back_ns));
        Executor::current().after(WORLD, delay_ns, move || {
            socket.heard.borrow_mut().push_back((heard, Executor::current().now_ns()));
            socket.notify.notify();
        });
    }
}
