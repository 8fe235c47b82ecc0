//! Manager users and their permissions (docs/operate/configuration.md#manager-users).

use crate::auth::secret::Secret;

/// A configured manager user.
#[derive(Clone, Debug)]
pub struct ManagerUser {
    /// The login name.
    pub name: String,
    pub password: Secret,
    pub permissions: Vec<Permission>,
}

/// Grants actions on a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// A resource ID, or `*` for all.
    pub resource: String,
    /// Each letter is an action: `r`, `w`, or `*` for all.
    pub actions: String,
}

impl ManagerUser {
    /// Whether the name and password are the published ones.
    pub(super) fn is_guest(&self) -> bool {
        self.name == "guest" && self.password.matches("guest")
    }

    /// Whether the user may do `action` (`'r'`, `'w'`) on `resource`.
    pub fn may(&self, resource: &str, action: char) -> bool {
        self.permissions.iter().any(|permission| {
            (permission.resource == "*" || permission.resource == resource)
                && permission.actions.chars().any(|a| a == '*' || a == action)
        })
    }

    /// The permissions as returned by a login: `slotMigrate:w,*:r`.
    pub(crate) fn format_permissions(&self) -> String {
        let pair =
            |permission: &Permission| format!("{}:{}", permission.resource, permission.actions);
        self.permissions.iter().map(pair).collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_match_resource_and_action() {
        let permission = |resource: &str, actions: &str| Permission {
            resource: resource.to_owned(),
            actions: actions.to_owned(),
        };
        let user = |permissions| ManagerUser {
            name: "op".to_owned(),
            password: Secret::new("hush"),
            permissions,
        };
        let op = user(vec![permission("slotMigrate", "rw"), permission("*", "r")]);
        assert!(op.may("slotMigrate", 'w') && op.may("other", 'r') && !op.may("other", 'w'));
        assert_eq!(op.format_permissions(), "slotMigrate:rw,*:r");
        assert!(!format!("{op:?}").contains("hush"));
        let admin = user(vec![permission("*", "*")]);
        assert!(admin.may("slotMigrate", 'w') && admin.may("x", 'r'));
        assert!(!user(Vec::new()).may("x", 'r'));
    }
}
