//! A failed attempt, and what it means.

use std::time::Duration;

use crate::repository::Error;

const MAX_MESSAGE_CHARS: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Transient,
    /// Only `NoSuchKey`: a missing bucket or a proxy's 404 says nothing about the object.
    Missing,
    /// A conditional write found an object.
    Exists,
    Full,
    Retained,
    Rejected,
    Cancelled,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) class: Class,
    /// 0 without a response.
    pub(super) status: u16,
    pub(super) code: String,
    pub(super) reason: String,
    pub(super) retry_after: Duration,
}

impl Failure {
    pub(super) fn new(class: Class, reason: impl ToString) -> Self {
        let (code, reason) = (String::new(), reason.to_string());
        Self { class, status: 0, code, reason, retry_after: Duration::ZERO }
    }

    /// Omits the rest of the body, which can repeat the signed request.
    pub(super) fn from_response(status: u16, body: &str) -> Self {
        let element = |tag: &str| -> String {
            let text = body.split_once(tag).unwrap_or_default().1.chars();
            let text = text.take_while(|c| !matches!(c, '<' | '?') && !c.is_control());
            text.take(MAX_MESSAGE_CHARS).collect()
        };
        let (code, mut message) = (element("<Code>"), element("<Message>"));
        if code == "PublicEndpointForbidden" {
            message =
                "use the internal endpoint, or a custom domain as bucket+https://DOMAIN".into();
        }
        let reason = format!("HTTP {status} {code}: {message}");
        let class = classify(status, &code, &message);
        Self { status, code, ..Self::new(class, reason.trim_end_matches([':', ' '])) }
    }

    /// Services also report an expired token as an unknown key.
    pub(super) fn blames_credentials(&self) -> bool {
        self.class == Class::Rejected
            && (self.code.contains("Token") || self.code == "InvalidAccessKeyId")
    }

    /// The responses of OSS and COS to a bucket name in the path.
    pub(super) fn demands_virtual_host(&self) -> bool {
        matches!(self.code.as_str(), "SecondLevelDomainForbidden" | "PathStyleDomainForbidden")
    }

    pub(super) fn into_error(self, operation: String) -> Error {
        let reason = self.reason;
        match self.class {
            Class::Transient => Error::Unavailable { operation, reason },
            Class::Full => Error::Full { operation, reason },
            Class::Retained => Error::Retained { operation, reason },
            Class::Missing | Class::Exists | Class::Rejected => {
                Error::Rejected { operation, reason }
            }
            Class::Cancelled => Error::Cancelled,
        }
    }
}

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Self {
        if matches!(error, ureq::Error::BadUri(_)) {
            // Its message contains the signed URL.
            Self::new(Class::Rejected, "invalid URL")
        } else if matches!(error, ureq::Error::BodyExceedsLimit(_)) {
            Self::new(Class::Rejected, error)
        } else {
            Self::new(Class::Transient, error)
        }
    }
}

fn classify(status: u16, code: &str, message: &str) -> Class {
    let has_any = |text: &str, parts: &[&str]| parts.iter().any(|part| text.contains(part));
    // Amazon and MinIO use general codes for retention. Messages can contain bucket names.
    let is_retained = has_any(code, &["Immutable", "ObjectLock", "Retention"])
        || has_any(message, &["protected by object lock", "WORM protected"]);
    match (status, code) {
        (404, "NoSuchKey") => Class::Missing,
        (412, _) | (409, "FileAlreadyExists") => Class::Exists,
        (400 | 403 | 405 | 409, _) if is_retained => Class::Retained,
        (507, _) => Class::Full,
        (400 | 403, _) if code.ends_with("QuotaExceeded") => Class::Full,
        (408 | 409 | 429 | 500 | 502.., _)
        | (
            _,
            "RequestTimeout" | "BadDigest" | "IncompleteBody" | "SlowDown" | "UserNetworkTooSlow",
        ) => Class::Transient,
        _ => Class::Rejected,
    }
}
