//! Determines which plugins must moderate a message, including those that are not running
//! (docs/develop/plugins.md#unavailable-plugins).

use std::{
    collections::BTreeMap,
    sync::PoisonError,
    time::{Duration, Instant},
};

use jindou_integrations::{file_stamp::FileStamp, hooks::Moderator};

use super::{Plugins, Settings, directory};

/// How long a file that has never registered is assumed to moderate. Without a limit, any broken
/// plugin would block all messages.
const FIRST_START_TIMEOUT: Duration = Duration::from_secs(30);

/// What the host remembers between two calls of [`Plugins::expected_moderators`].
#[derive(Default)]
pub(super) struct ModeratorHistory {
    /// When each `Send` plugin was last connected or installed.
    last_seen: BTreeMap<String, Instant>,
    /// The files that have never registered, and since when; `None` once they are ignored.
    new_files: BTreeMap<String, (FileStamp, Option<Instant>)>,
}

impl ModeratorHistory {
    /// Whether a file that has never registered may still turn out to moderate.
    fn is_starting(
        &mut self,
        file: &str,
        stamp: FileStamp,
        has_failed: bool,
        now: Instant,
    ) -> bool {
        let (seen, since) = self.new_files.entry(file.to_owned()).or_insert((stamp, Some(now)));
        if *seen != stamp {
            (*seen, *since) = (stamp, Some(now));
        }
        if since.take_if(|since| has_failed || now >= *since + FIRST_START_TIMEOUT).is_some() {
            tracing::warn!(
                plugin = file,
                "plugin has never registered; assuming it does not moderate"
            );
        }
        since.is_some()
    }
}

impl Plugins {
    /// The plugins that must moderate a message. Those of unknown priority come first.
    pub(crate) fn expected_moderators(&self) -> Vec<Moderator> {
        let mut history = self.0.moderators.lock().unwrap_or_else(PoisonError::into_inner);
        // A plugin is a file before it registers. Reading in that order misses none.
        let starting = self.starting_files(&mut history);
        let registered = self.registered_moderators(&mut history);
        let required = self.0.settings.required.iter();
        let missing = required.filter(|id| registered.iter().all(|known| *known.id != **id));
        let unknown = missing.chain(&starting).map(String::as_str);
        let mut all: Vec<_> = unknown.map(unavailable).collect();
        all.extend(registered);
        all
    }

    /// The files that are starting for the first time.
    fn starting_files(&self, history: &mut ModeratorHistory) -> Vec<String> {
        // The directory watcher logs errors.
        let mut files = directory::scan(&self.0.settings.dir).unwrap_or_default();
        for known in self.state().registry.records.values() {
            files.remove(&known.name);
        }
        history.new_files.retain(|file, _| files.contains_key(file));
        files.retain(|file, stamp| {
            let process = self.0.directory.state_of(file);
            let has_failed = process.is_some_and(|process| process.has_failed(*stamp));
            history.is_starting(file, *stamp, has_failed, Instant::now())
        });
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

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn new_file_is_awaited_until_it_fails_or_times_out() {
        let files = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let [first, second] = files.each_ref().map(|file| FileStamp::of(file.path()).unwrap());
        let (mut history, start) = (ModeratorHistory::default(), Instant::now());
        for (seconds, stamp, has_failed, expected) in [
            (0, first, false, true),
            (29, first, false, true),
            (30, first, false, false),
            (40, second, false, true),
            (41, second, true, false),
            (42, second, false, false),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(history.is_starting("a.wkp", stamp, has_failed, now), expected, "{seconds}");
        }
    }
}
