//! Determines which plugins must moderate a message, including those that are not running
//! (docs/develop/plugins.md#unavailable-plugins).

use std::{collections::BTreeMap, sync::PoisonError, time::Instant};

use jindou_integrations::hooks::Moderator;

use super::{Plugins, Settings, directory};

/// What the host remembers between two calls of [`Plugins::expected_moderators`].
#[derive(Default)]
pub(super) struct ModeratorHistory {
    /// When each `Send` plugin was last connected or installed.
    last_seen: BTreeMap<String, Instant>,
}

impl Plugins {
    /// The plugins that must moderate a message. Those of unknown priority come first.
    pub(crate) fn expected_moderators(&self) -> Vec<Moderator> {
        let mut history = self.0.moderators.lock().unwrap_or_else(PoisonError::into_inner);
        // A plugin is a file before it registers. Reading in that order misses none.
        let starting = self.unregistered_files();
        let registered = self.registered_moderators(&mut history);
        let required = self.0.settings.required.iter();
        let missing = required.filter(|id| registered.iter().all(|known| *known.id != **id));
        let unknown = missing.chain(&starting).map(String::as_str);
        let mut all: Vec<_> = unknown.map(unavailable).collect();
        all.extend(registered);
        all
    }

    /// The files that have never registered, and so may moderate.
    fn unregistered_files(&self) -> Vec<String> {
        // The directory watcher logs errors.
        let mut files = directory::scan(&self.0.settings.dir).unwrap_or_default();
        for known in self.state().registry.records.values() {
            files.remove(&known.name);
        }
        files.into_keys().collect()
    }

    /// The registered `Send` plugins that are connected or expected to reconnect.
    fn registered_moderators(&self, history: &mut ModeratorHistory) -> Vec<Moderator> {
        // The time to initialize, or to replace a removed file. It ends before messages time out.
        let grace = self.0.settings.start_timeout / 2;
        let before = std::mem::take(&mut history.last_seen);
        let moderators = self.implementing("Send").into_iter().filter_map(|(no, file, link)| {
            let link = link.filter(|link| link.is_usable());
            let is_unsupervised = self.state().unsupervised.contains(&no);
            let seen = if link.is_some() || is_unsupervised || self.is_supervised(&no, &file) {
                Instant::now()
            } else {
                *before.get(&no).filter(|seen| seen.elapsed() < grace)?
            };
            let is_ready =
                link.is_some_and(|link| link.readiness.is_ready() || link.since.elapsed() >= grace);
            let id = no.as_str().into();
            history.last_seen.insert(no, seen);
            Some(Moderator { id, is_ready })
        });
        moderators.collect()
    }
}

/// The plugins that might have moderated if the host had started.
pub(crate) fn moderators_without_host(settings: &Settings) -> Vec<Moderator> {
    let files = directory::scan(&settings.dir).unwrap_or_default();
    settings.required.iter().chain(files.keys()).map(|id| unavailable(id)).collect()
}

fn unavailable(id: &str) -> Moderator {
    Moderator { id: id.into(), is_ready: false }
}
