//! The permissions that routes require (docs/operate/configuration.md#permissions).

use super::{Caller, ManagerUser};

/// The resource for all reads on the manager port.
pub(crate) const VIEW: &str = "view";
/// The resource for message payloads.
pub(crate) const CONTENTS: &str = "messageContent";
/// The permission to change channels and their lists.
pub(crate) const CHANNELS: &str = "channelChange";
/// The permission to ban, mute and erase users.
pub(crate) const USERS: &str = "userChange";
/// The permission to set the cluster's retention policy.
pub(crate) const RETENTION: &str = "retention";
/// The permission to read all data, including tokens. It is a write, so that `*:r` excludes it.
pub(crate) const BACKUP: &str = "backup";

/// A route's access requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only the port's own authentication, plus read permission for GET on the manager port.
    Unrestricted,
    /// Read permission on a resource, enforced on the manager port.
    Read(&'static str),
    /// Write permission on a resource. The API port also allows anonymous callers, as v2 does,
    /// because backends use these routes.
    WriteOrAnonymous(&'static str),
    /// Write permission on a resource, on both ports.
    Write(&'static str),
    /// Like `Write`, but local callers also need a token.
    WriteWithToken(&'static str),
}

impl Access {
    /// The resource that the permission applies to.
    pub(crate) fn resource(self) -> &'static str {
        match self {
            Self::Unrestricted => "",
            Self::Read(resource)
            | Self::WriteOrAnonymous(resource)
            | Self::Write(resource)
            | Self::WriteWithToken(resource) => resource,
        }
    }

    pub(crate) fn is_met(self, caller: &Caller, users: &[ManagerUser]) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::Read(resource) => caller.may_read(users, resource),
            Self::WriteOrAnonymous(resource) => caller.may_write(users, resource, true),
            Self::Write(resource) => caller.may_write(users, resource, false),
            Self::WriteWithToken(resource) => {
                *caller != Caller::Local && caller.may_write(users, resource, false)
            }
        }
    }
}
