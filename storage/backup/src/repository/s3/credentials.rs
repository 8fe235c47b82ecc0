//! Obtains credentials from the settings, the environment, a file or a command. No instance
//! metadata service is contacted.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
    sync::{Mutex, MutexGuard, PoisonError, mpsc},
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use jindou_core::util::text_file;
use rustix::process::{Pid, Signal, kill_process_group};
use rusty_s3::Credentials;
use serde::Deserialize;

use super::settings::{Environment, setting};
use crate::repository::{Error, S3Config};

const VARIABLES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
const MISSING: &str = "S3 credentials are missing or incomplete; set backup.s3.accessKeyId and \
    backup.s3.secretAccessKey, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
const MAX_TEXT_BYTES: u64 = 1 << 20;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The shortest time for which the command's result, or its failure to renew one, is kept.
const MIN_REFRESH: Duration = Duration::from_secs(1);
const MAX_REFRESH: Duration = Duration::from_secs(3600);

pub(super) enum Source {
    Fixed(Credentials),
    /// Read for each request.
    File {
        path: String,
        profile: String,
    },
    Process(Process),
}

/// Checks that the settings name at most one source.
pub(in crate::repository) fn validate(config: &S3Config) -> Result<(), Error> {
    let sources = [&config.access_key_id, &config.credentials_file, &config.credential_process];
    if sources.iter().filter(|value| !value.is_empty()).count() > 1 {
        let message = "set only one of backup.s3.accessKeyId, backup.s3.credentialsFile and \
            backup.s3.credentialProcess";
        return Err(Error::Config(message.to_owned()));
    }
    Ok(())
}

impl Source {
    /// Takes all parts from the first source that has any, so that two identities are never mixed.
    pub(super) fn new(config: &S3Config, env: Environment<'_>) -> Result<Self, Error> {
        validate(config)?;
        let profile = env("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        if !config.credential_process.is_empty() {
            return Ok(Self::Process(Process::new(&config.credential_process, COMMAND_TIMEOUT)));
        }
        if !config.credentials_file.is_empty() {
            return Ok(Self::File { path: config.credentials_file.clone(), profile });
        }
        let configured = [&config.access_key_id, &config.secret_access_key, &config.session_token]
            .map(|value| setting(value, &[], env));
        let mut fixed = [configured, VARIABLES.map(env)].into_iter();
        if let Some(parts) = fixed.find(|parts| parts.iter().any(Option::is_some)) {
            return combine(parts).map(Self::Fixed).map_err(Error::Config);
        }
        let default = env("HOME").map(|home| format!("{home}/.aws/credentials"));
        let default = default.filter(|path| File::open(path).is_ok());
        let path = env("AWS_SHARED_CREDENTIALS_FILE").or(default);
        Ok(Self::File { path: path.ok_or_else(|| Error::Config(MISSING.to_owned()))?, profile })
    }

    /// The error contains no secrets.
    pub(super) fn get(&self, now: Timestamp) -> Result<Credentials, String> {
        match self {
            Self::Fixed(credentials) => Ok(credentials.clone()),
            Self::File { path, profile } => {
                let text = read_file(path).map_err(|error| error.to_string());
                let credentials = text.and_then(|text| parse_file(&text, profile));
                credentials.map_err(|reason| format!("S3 credentials file {path}: {reason}"))
            }
            Self::Process(process) => process.get(now),
        }
    }

    /// Reports that the server rejected `credentials`. Returns whether others may replace them.
    pub(super) fn reject(&self, credentials: &Credentials) -> bool {
        match self {
            Self::Fixed(_) => return false,
            Self::File { .. } => {}
            Self::Process(process) => {
                process.cache().take_if(|(cached, _)| cached == credentials);
            }
        }
        credentials.token().is_some()
    }
}

fn combine(parts: [Option<String>; 3]) -> Result<Credentials, String> {
    match parts.map(|part| part.filter(|part| !part.is_empty())) {
        [Some(id), Some(secret), None] => Ok(Credentials::new(id, secret)),
        [Some(id), Some(secret), Some(token)] => Ok(Credentials::new_with_token(id, secret, token)),
        _ => Err(MISSING.to_owned()),
    }
}

fn read_file(path: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_TEXT_BYTES).read_to_end(&mut bytes)?;
    Ok(text_file::decode(&bytes).map_err(io::Error::other)?.into_owned())
}

fn read_text(reader: impl Read) -> io::Result<String> {
    io::read_to_string(reader.take(MAX_TEXT_BYTES))
}

/// Accepts an AWS credentials file, or the output of a credential process.
pub(super) fn parse_file(text: &str, profile: &str) -> Result<Credentials, String> {
    if text.trim_start().starts_with('{') {
        return Ok(parse_json(text)?.0);
    }
    let header = format!("[{profile}]");
    let section = text.lines().map(str::trim).skip_while(|line| !line.starts_with(&header)).skip(1);
    let pairs = section.take_while(|line| !line.starts_with('['));
    let value = |key| {
        let mut pairs = pairs.clone().filter_map(|line| line.split_once('='));
        Some(pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(key))?.1.trim().to_owned())
    };
    combine(VARIABLES.map(value)).map_err(|_| format!("profile {profile} is missing or incomplete"))
}

/// Returns the credentials and their expiry.
fn parse_json(text: &str) -> Result<(Credentials, Option<Timestamp>), String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Output {
        version: u32,
        access_key_id: Option<String>,
        secret_access_key: Option<String>,
        session_token: Option<String>,
        expiration: Option<String>,
    }

    // The parser's messages can quote a secret.
    let invalid = || "expected JSON with Version 1, AccessKeyId and SecretAccessKey".to_owned();
    let output = serde_json::from_str::<Output>(text).ok().filter(|output| output.version == 1);
    let Output { access_key_id, secret_access_key, session_token, expiration, .. } =
        output.ok_or_else(invalid)?;
    let credentials = combine([access_key_id, secret_access_key, session_token]);
    let expiry = expiration.map(|time| time.parse()).transpose();
    let expiry = expiry.map_err(|_| "Expiration is not an RFC 3339 time")?;
    Ok((credentials.map_err(|_| invalid())?, expiry))
}

/// A command in the `credential_process` convention of the AWS SDKs.
pub(super) struct Process {
    words: Vec<String>,
    timeout: Duration,
    /// The last result, and when to renew it.
    cache: Mutex<Option<(Credentials, Instant)>>,
    running: Mutex<()>,
}

impl Process {
    /// Spaces separate the arguments, except between double quotes.
    pub(super) fn new(command: &str, timeout: Duration) -> Self {
        let mut is_quoted = false;
        let words = command.split(|character| {
            is_quoted ^= character == '"';
            character == ' ' && !is_quoted
        });
        let words = words.filter(|word| !word.is_empty()).map(|word| word.replace('"', ""));
        Self { words: words.collect(), timeout, cache: Mutex::default(), running: Mutex::default() }
    }

    fn cache(&self) -> MutexGuard<'_, Option<(Credentials, Instant)>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Renews credentials after half of their lifetime. The old ones serve other requests meanwhile,
    /// and stay in use after a failure until the server rejects them.
    pub(super) fn get(&self, now: Timestamp) -> Result<Credentials, String> {
        let cached = self.cache().clone();
        let _running = match (cached, self.running.try_lock().ok()) {
            (_, Some(running)) => running,
            (Some((credentials, _)), None) => return Ok(credentials),
            (None, None) => self.running.lock().unwrap_or_else(PoisonError::into_inner),
        };
        let cached = self.cache().clone();
        if let Some((credentials, _)) = cached.as_ref().filter(|(_, due)| Instant::now() < *due) {
            return Ok(credentials.clone());
        }
        let (credentials, keep) = match (self.run().and_then(|text| parse_json(&text)), cached) {
            (Ok((credentials, None)), _) => (credentials, MAX_REFRESH),
            (Ok((credentials, Some(expiry))), _) => {
                (credentials, (expiry.duration_since(now) / 2).try_into().unwrap_or_default())
            }
            (Err(error), Some((credentials, _))) => {
                tracing::warn!(error, "S3 credential process failed; keeping previous credentials");
                (credentials, self.timeout)
            }
            (Err(error), None) => return Err(format!("S3 credential process failed: {error}")),
        };
        let due = Instant::now() + keep.clamp(MIN_REFRESH, MAX_REFRESH);
        *self.cache() = Some((credentials.clone(), due));
        Ok(credentials)
    }

    /// Discards the standard error, which can contain secrets.
    fn run(&self) -> Result<String, String> {
        let (program, arguments) = self.words.split_first().ok_or("the command is empty")?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.process_group(0).spawn().map_err(|error| error.to_string())?;
        let (started, stdout, (sender, output)) =
            (Instant::now(), child.stdout.take(), mpsc::channel());
        // If the thread cannot start, no output arrives.
        drop(thread::Builder::new().spawn(move || drop(sender.send(stdout.map(read_text)))));
        let output = output.recv_timeout(self.timeout).ok().flatten();
        while let Some(output) = &output
            && started.elapsed() < self.timeout
        {
            match (child.try_wait().map_err(|error| error.to_string())?, output) {
                (None, _) => thread::sleep(EXIT_POLL_INTERVAL),
                (Some(status), _) if !status.success() => return Err(status.to_string()),
                (Some(_), Ok(text)) => return Ok(text.clone()),
                (Some(_), Err(error)) => return Err(error.to_string()),
            }
        }
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        drop(child.wait());
        Err(format!("no result after {:?}", self.timeout))
    }
}
