//! Delivers msg.notify and user.onlinestatus in ordered batches, one request at a time
//! (docs/http-api.md#delivery).

use std::{
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::notice::{Dispatch, WebhookEvent};

use super::{
    Desk, STATUS, Taken,
    call::{CallError, Post},
    retry::{Aside, Backoff},
};

/// Approximate payload bytes per request, so that the JSON fits gRPC's default 4 MiB limit.
const BODY_SIZE_MAX: usize = 2 << 20;
/// After this many consecutive rejections, the receiver is assumed to reject the event type. This
/// many events of each later batch are still probed individually.
const FEW: usize = 8;

/// The worker for one event queue.
pub(super) struct Batches {
    pub(super) event: &'static str,
    pub(super) queue: flume::Receiver<Dispatch>,
    pub(super) post: Box<dyn Post>,
    pub(super) desk: Desk,
    /// Maximum events per request.
    pub(super) count_max: usize,
    /// The batching interval.
    pub(super) interval: Duration,
    pub(super) wish: Wish,
}

/// Infers from responses whether the receiver accepts this event type.
#[derive(Debug, Default)]
pub(super) struct Wish {
    /// The latest request number, of any event type, at the first rejection.
    refused_at: Option<u64>,
    /// A request started after the first rejection succeeded before a later one.
    takes_others: bool,
    /// Events dropped as unsupported since the last success.
    unwanted: usize,
}

impl Wish {
    /// Whether the event type appears unsupported, so that events get only one attempt.
    fn is_none(&self) -> bool {
        self.unwanted >= FEW
    }
}

impl Batches {
    /// Delivers events until the process exits.
    pub(super) fn run(mut self) {
        let mut aside = Vec::new();
        loop {
            let first = match aside.iter().map(|aside: &Aside| aside.due).min() {
                Some(due) => self.queue.recv_deadline(due),
                None => self.queue.recv().map_err(|_| flume::RecvTimeoutError::Disconnected),
            };
            match first {
                Ok(first) => {
                    let batch = self.gather(first);
                    self.tell(batch, &mut aside);
                }
                Err(flume::RecvTimeoutError::Timeout) => {}
                Err(flume::RecvTimeoutError::Disconnected) => return,
            }
            self.try_aside(&mut aside);
        }
    }

    fn gather(&self, first: Dispatch) -> Vec<Dispatch> {
        let until = Instant::now() + self.interval;
        let mut size = size_of(&first);
        let mut batch = vec![first];
        while batch.len() < self.count_max && size < BODY_SIZE_MAX {
            let Ok(next) = self.queue.recv_deadline(until) else { break };
            size += size_of(&next);
            batch.push(next);
        }
        batch
    }

    /// Retries a batch until every event is delivered, deferred or dropped.
    fn tell(&mut self, batch: Vec<Dispatch>, aside: &mut Vec<Aside>) {
        if self.wish.unwanted == 0 {
            // Earlier successes say nothing about an outage that starts now.
            self.wish = Wish::default();
        }
        self.tell_part(batch, Instant::now(), aside);
    }

    fn tell_part(&mut self, mut batch: Vec<Dispatch>, begun: Instant, aside: &mut Vec<Aside>) {
        let (mut backoff, mut refusals) = (Backoff::default(), 0);
        loop {
            let Err(error) = self.call(&batch) else {
                return self.desk.took(batch.iter().map(Taken::from));
            };
            if begun.elapsed() >= self.desk.patience {
                return self.desk.give_up(self.event, batch.iter().map(Taken::from));
            }
            refusals = match &error {
                CallError::Away(_) => 0,
                CallError::Late(_) | CallError::TooLarge(_) | CallError::Cut(_)
                    if batch.len() > 1 =>
                {
                    let later = batch.split_off(batch.len() / 2);
                    self.tell_part(batch, begun, aside);
                    return self.tell_part(later, begun, aside);
                }
                // A single event cannot be split.
                CallError::TooLarge(_) => self.desk.tries_max,
                CallError::Late(_)
                | CallError::Cut(_)
                | CallError::Refused(_)
                | CallError::Unwanted(_) => refusals + 1,
            };
            let is_unwanted = self.is_unwanted(&error);
            if is_unwanted && (batch.len() == 1 || self.event == STATUS) {
                return self.desk.give_up_refused(self.event, batch.iter().map(Taken::from));
            }
            if is_unwanted || refusals >= self.desk.tries_max {
                batch = self.tell_apart(batch, begun, aside);
                if batch.is_empty() {
                    return;
                }
                refusals = 0;
            }
            thread::sleep(backoff.next());
        }
    }

    /// Sends the events, or the first few, individually, and defers or drops rejected ones. Returns
    /// those to retry once the receiver is available.
    fn tell_apart(
        &mut self,
        batch: Vec<Dispatch>,
        begun: Instant,
        aside: &mut Vec<Aside>,
    ) -> Vec<Dispatch> {
        let (mut refused, mut left) = (Vec::new(), Vec::new());
        let (mut is_any_taken, mut is_unwanted) = (false, true);
        let mut batch = batch.into_iter();
        while let Some(dispatch) = batch.next() {
            match self.call(std::slice::from_ref(&dispatch)) {
                Ok(()) => {
                    is_any_taken = true;
                    self.desk.took(std::iter::once(Taken::from(&dispatch)));
                }
                Err(CallError::Away(_)) => {
                    left.push(dispatch);
                    left.extend(batch.by_ref());
                }
                Err(error) => {
                    is_unwanted &= matches!(error, CallError::Unwanted(_));
                    refused.push(dispatch);
                    if is_unwanted && self.wish.is_none() && refused.len() >= FEW {
                        refused.extend(batch.by_ref());
                    }
                }
            }
        }
        if !left.is_empty() && !is_any_taken {
            // The receiver was shutting down, so its rejections are inconclusive.
            refused.append(&mut left);
            return refused;
        }
        if refused.is_empty() {
            return left;
        }
        // Status events are never deferred: stale ones would arrive after newer ones.
        if self.event == STATUS || (!is_any_taken && is_unwanted && self.wish.takes_others) {
            if !is_any_taken {
                self.wish.unwanted += refused.len();
            }
            self.desk.give_up_refused(self.event, refused.iter().map(Taken::from));
        } else {
            self.tell_later(refused, begun, aside);
        }
        left
    }

    /// Whether the error confirms that the receiver rejects this event type.
    pub(super) fn is_unwanted(&self, error: &CallError) -> bool {
        let is_sure = match error {
            CallError::Away(_) | CallError::Cut(_) => false,
            CallError::Unwanted(_) => true,
            CallError::Late(_) | CallError::TooLarge(_) | CallError::Refused(_) => {
                self.event == STATUS
            }
        };
        is_sure && self.wish.is_none()
    }

    pub(super) fn call(&mut self, batch: &[Dispatch]) -> Result<(), CallError> {
        let last_taken = self.desk.receiver.last_taken();
        let answer = self.desk.call(&mut *self.post, self.event, &body_of(batch));
        match &answer {
            Ok(()) => self.wish = Wish::default(),
            Err(CallError::Away(_) | CallError::Cut(_)) => {}
            Err(_) => {
                let last_call = self.desk.receiver.last_call();
                let refused_at = *self.wish.refused_at.get_or_insert(last_call);
                self.wish.takes_others |= last_taken > refused_at;
            }
        }
        answer
    }
}

fn size_of(dispatch: &Dispatch) -> usize {
    match &dispatch.what {
        WebhookEvent::Stored(message) | WebhookEvent::Offline { message, .. } => {
            256 + message.payload.len()
        }
        WebhookEvent::Status(item) => item.len(),
    }
}

/// Encodes a batch. All its events have the same type, because each type has its own queue.
fn body_of(batch: &[Dispatch]) -> Bytes {
    let mut messages = Vec::new();
    let mut items = Vec::new();
    for dispatch in batch {
        match &dispatch.what {
            WebhookEvent::Stored(message) | WebhookEvent::Offline { message, .. } => {
                messages.push(message.clone())
            }
            WebhookEvent::Status(item) => items.push(item.clone()),
        }
    }
    if items.is_empty() {
        jindou_api::notify_body(&messages)
    } else {
        jindou_api::status_body(&items)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::{Cell, RefCell},
        ops::RangeInclusive,
        rc::Rc,
        sync::atomic::Ordering,
    };

    use super::super::{
        NOTIFY, OFFLINE,
        testing::{Answers, desk, event, message_of},
    };
    use super::*;

    fn batches(
        event: &'static str,
        answer: impl FnMut(&Bytes) -> Result<(), CallError> + 'static,
    ) -> Batches {
        let (_, queue) = flume::unbounded();
        Batches {
            event,
            queue,
            post: Box::new(Answers(answer)),
            desk: desk(1),
            count_max: 100,
            interval: Duration::ZERO,
            wish: Wish::default(),
        }
    }

    fn stored(seq: u64, size: usize) -> Dispatch {
        event(seq, WebhookEvent::Stored(message_of(seq, size).into()))
    }

    /// The seqs of a body.
    fn seqs(body: &Bytes) -> Vec<u64> {
        let text = String::from_utf8_lossy(body);
        let parts = text.split(r#""message_seq":"#).skip(1);
        parts.filter_map(|part| part.split(',').next()?.parse().ok()).collect()
    }

    fn given_up(batches: &Batches) -> u64 {
        batches.desk.health.webhooks.given_up.load(Ordering::Relaxed)
    }

    #[test]
    fn a_batch_that_is_too_large_goes_in_parts_and_a_message_that_is_waits_aside() {
        for answer in [CallError::TooLarge, CallError::Cut] {
            let taken = Rc::new(RefCell::new(Vec::new()));
            let log = taken.clone();
            let mut batches = batches(NOTIFY, move |body| {
                if body.len() > 10_000 {
                    return Err(answer("too large".to_owned()));
                }
                log.borrow_mut().extend(seqs(body));
                Ok(())
            });
            let size = |seq| if seq == 5 { 20_000 } else { 2_000 };
            let mut aside = Vec::new();
            batches.tell((1..=8).map(|seq| stored(seq, size(seq))).collect(), &mut aside);
            assert_eq!(*taken.borrow(), [1, 2, 3, 4, 6, 7, 8]);
            assert_eq!(aside.iter().map(|aside| aside.dispatch.number).collect::<Vec<_>>(), [5]);
            assert_eq!(given_up(&batches), 0);
        }
    }

    /// Simulates a successful delivery of another event type.
    fn push(desk: &Desk) {
        let _ = desk.call(&mut Answers(|_: &Bytes| Ok(())), OFFLINE, &Bytes::new());
    }

    /// Rejects all messages while running `during` in each request. Returns the deferred events and
    /// the drop count.
    fn refused_while(during: impl Fn(&Desk) + 'static) -> (Vec<u64>, u64) {
        let desk = desk(1);
        let heard = desk.clone();
        let mut batches = batches(NOTIFY, move |_| {
            during(&heard);
            Err(CallError::Unwanted("404".to_owned()))
        });
        batches.desk = desk;
        let mut aside = Vec::new();
        batches.tell((1..=3).map(|seq| stored(seq, 9)).collect(), &mut aside);
        (aside.iter().map(|aside| aside.dispatch.number).collect(), given_up(&batches))
    }

    #[test]
    fn only_what_is_taken_of_a_later_call_shows_that_messages_are_not_wanted() {
        assert_eq!(refused_while(push), (vec![], 3));
        // A request that started before the first rejection and succeeded after it.
        let late = |desk: &Desk| {
            desk.receiver.taken.fetch_max(1, Ordering::Relaxed);
        };
        assert_eq!(refused_while(late), (vec![1, 2, 3], 0));
    }

    #[test]
    fn what_was_taken_before_an_outage_does_not_show_that_messages_are_not_wanted() {
        let mut batches = batches(NOTIFY, |_| Err(CallError::Unwanted("404".to_owned())));
        let mut aside = Vec::new();
        batches.tell(vec![stored(1, 9)], &mut aside);
        push(&batches.desk);
        batches.tell(vec![stored(2, 9), stored(3, 9)], &mut aside);
        assert_eq!((aside.len(), given_up(&batches)), (3, 0));
    }

    #[test]
    fn wanted_messages_are_not_given_up_with_malformed_ones() {
        let (calls, taken) = (Rc::new(Cell::new(0)), Rc::new(RefCell::new(Vec::new())));
        let (count, log, desk) = (calls.clone(), taken.clone(), desk(1));
        let heard = desk.clone();
        let mut batches = batches(NOTIFY, move |body| {
            count.set(count.get() + 1);
            push(&heard);
            // All others are malformed.
            if seqs(body).iter().any(|seq| ![109, 111].contains(seq)) {
                return Err(CallError::Unwanted("400".to_owned()));
            }
            log.borrow_mut().extend(seqs(body));
            Ok(())
        });
        batches.desk = desk;
        let mut aside = Vec::new();
        let mut tell = |seqs: RangeInclusive<u64>| {
            calls.set(0);
            batches.tell(seqs.map(|seq| stored(seq, 9)).collect(), &mut aside);
            (calls.get(), given_up(&batches))
        };
        assert_eq!(tell(1..=8), (1 + 8, 8));
        assert_eq!(tell(9..=108), (1 + FEW, 108), "the event type appears unsupported");
        assert_eq!(tell(109..=111), (1 + 3, 108));
        assert_eq!(*taken.borrow(), [109, 111]);
        assert_eq!(aside.iter().map(|aside| aside.dispatch.number).collect::<Vec<_>>(), [110]);
    }

    #[test]
    fn a_receiver_that_fails_and_restarts_hears_who_is_online() {
        let answers = ["500", "500", "down", "ok"];
        let (mut calls, taken) = (answers.into_iter(), Rc::new(RefCell::new(Vec::new())));
        let log = taken.clone();
        let mut batches = batches(STATUS, move |body| match calls.next() {
            Some("500") => Err(CallError::Refused("500".to_owned())),
            Some("down") => Err(CallError::Away("connection refused".to_owned())),
            _ => {
                log.borrow_mut().push(String::from_utf8_lossy(body).into_owned());
                Ok(())
            }
        });
        let items = ["a-0-1", "b-0-1", "c-0-1"].into_iter().zip(1..);
        let items = items.map(|(item, n)| event(n, WebhookEvent::Status(item.into())));
        batches.tell(items.collect(), &mut Vec::new());
        assert_eq!(*taken.borrow(), [r#"["a-0-1","b-0-1","c-0-1"]"#]);
        assert_eq!(given_up(&batches), 0);
    }
}
