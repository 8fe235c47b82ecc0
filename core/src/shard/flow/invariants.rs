//! Recomputes the channel windows.

use super::{CHANNEL_DELIVERIES_MAX, Flow, event_units_of, units_of};
use crate::model::message::Message;

/// A window's share of the deliveries in flight.
#[derive(Clone, Default)]
struct InFlight {
    count: usize,
    units: usize,
    notifications: usize,
    event_units: usize,
}

impl Flow {
    /// `delivering` yields the messages whose deliveries occupy a window.
    pub(crate) fn check_invariants<'a>(&self, delivering: impl Iterator<Item = &'a Message>) {
        let (mut size, mut deliveries, mut waiting_size) = (0, 0, 0);
        let mut in_flight = vec![InFlight::default(); self.channels.len()];
        for message in delivering {
            let index = self.channels.get_index_of(&message.channel);
            let Some(sums) = index.and_then(|index| in_flight.get_mut(index)) else {
                panic!("a delivery has lost its channel window");
            };
            sums.count += 1;
            sums.units += units_of(message);
            sums.notifications += usize::from(message.is_notification());
            sums.event_units += event_units_of(message);
            size += message.size();
        }
        for ((channel, window), mut sums) in self.channels.iter().zip(in_flight) {
            for task in window.admitted.values() {
                sums.units += units_of(&task.message);
                size += task.message.size();
            }
            assert_eq!(window.units, sums.units, "units of a channel window");
            assert_eq!(window.notifications, sums.notifications, "notifications in flight");
            assert_eq!(window.event_units, sums.event_units, "stream events in flight");
            assert_eq!(window.started_ms.len(), sums.count, "deliveries in flight");
            assert!(window.deliveries <= CHANNEL_DELIVERIES_MAX, "load of a channel");
            assert!(window.units > 0 || window.deliveries == 0, "load of an empty window");
            deliveries += window.deliveries;
            window.waiting.check_invariants();
            waiting_size += window.waiting.iter().map(|send| send.attempt.0.size()).sum::<usize>();
            assert!(
                window.waiting.is_empty() || self.queued.contains(channel),
                "sends wait in a channel that is never served"
            );
        }
        assert_eq!(self.load.size, size, "bytes in channel windows");
        assert_eq!(self.load.deliveries, deliveries, "load of all channels");
        assert_eq!(self.admission.used(), waiting_size, "bytes of sends awaiting admission");
    }
}
