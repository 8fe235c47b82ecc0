//! Manager users and their permissions (docs/operate/configuration.md#manager-users).

use jindou_api::Permission;
use jindou_core::model::id::SYSTEM_UID;

use crate::config::{
    ConfigError, Secret, keys,
    parsing::reader::{DisplayValue, Reader},
    warning::ConfigWarning,
};

/// A user of the manager pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerUser {
    /// Login name.
    pub name: String,
    pub password: Secret,
    /// Granted permissions.
    pub permissions: Vec<Permission>,
}

pub(in crate::config) fn read(
    reader: &mut Reader<'_>,
    manager_uid: &str,
) -> Result<Vec<ManagerUser>, ConfigError> {
    let items = reader.list(&keys::AUTH_USERS);
    let mut users = Vec::with_capacity(items.len());
    for (position, item) in items.iter().enumerate() {
        let user = parse(item, &mut reader.warnings)
            .map_err(|reason| ConfigError::Users { position: position + 1, reason })?;
        if user.name == manager_uid || user.name == SYSTEM_UID {
            let reason = "the name is reserved for managerUID or the system account".to_owned();
            return Err(ConfigError::Users { position: position + 1, reason });
        }
        users.push(user);
    }
    if let Some(effective) = reader.effective.get_mut(keys::AUTH_USERS.name) {
        effective.value = DisplayValue::Many(users.iter().map(masked).collect());
    }
    Ok(users)
}

fn masked(user: &ManagerUser) -> String {
    let permissions: Vec<String> = user
        .permissions
        .iter()
        .map(|permission| format!("{}:{}", permission.resource, permission.actions))
        .collect();
    format!("{}:***:[{}]", user.name, permissions.join(","))
}

/// `USER:PASSWORD:*` or `USER:PASSWORD:[RES:ACT,…]`. Errors never repeat the item: it holds a password.
fn parse(item: &str, warnings: &mut Vec<ConfigWarning>) -> Result<ManagerUser, String> {
    const FORMS: &str = "expected USER:PASSWORD:* or USER:PASSWORD:[RESOURCE:ACTIONS,…]";
    let (head, permissions) = match item.split_once('[') {
        None => (item, None),
        Some((head, tail)) => {
            let (inside, _) = tail.split_once(']').ok_or("the bracket is not closed")?;
            (head, Some(inside))
        }
    };
    let mut fields = head.split(':');
    let name = fields.next().unwrap_or("").trim();
    let password = fields.next().ok_or(FORMS)?.trim();
    let third = fields.next().ok_or(FORMS)?;
    if name.is_empty() || password.is_empty() || fields.next().is_some() {
        return Err(FORMS.to_owned());
    }
    let permissions = match permissions {
        None if third == "*" => {
            vec![Permission { resource: "*".to_owned(), actions: "*".to_owned() }]
        }
        None => return Err(FORMS.to_owned()),
        Some(_) if !third.trim().is_empty() => return Err(FORMS.to_owned()),
        Some(inside) => inside
            .split(',')
            .map(str::trim)
            .filter(|permission| !permission.is_empty())
            .filter_map(|permission| {
                let parsed = parse_permission(permission);
                if parsed.is_none() {
                    warnings.push(ConfigWarning::Skipped {
                        key: keys::AUTH_USERS.name,
                        item: format!("{name}: {permission}"),
                        reason: "expected RESOURCE:ACTIONS with the actions r, w, *".to_owned(),
                    });
                }
                parsed
            })
            .collect(),
    };
    Ok(ManagerUser {
        name: name.to_owned(),
        password: Secret::new(password.to_owned()),
        permissions,
    })
}

fn parse_permission(text: &str) -> Option<Permission> {
    let (resource, actions) = text.split_once(':')?;
    let (resource, actions) = (resource.trim(), actions.trim());
    let fits = !resource.is_empty()
        && !actions.is_empty()
        && actions.chars().all(|a| matches!(a, 'r' | 'w' | '*'));
    fits.then(|| Permission { resource: resource.to_owned(), actions: actions.to_owned() })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn parses_both_forms() {
        let mut warnings = Vec::new();
        let admin = parse("admin:pw:*", &mut warnings).unwrap();
        assert_eq!(masked(&admin), "admin:***:[*:*]");
        let op = parse("op:pw:[slotMigrate:rw, *:r ,,bad,x:q]", &mut warnings).unwrap();
        assert_eq!(warnings.len(), 2);
        assert_eq!(masked(&op), "op:***:[slotMigrate:rw,*:r]");
        assert!(!format!("{op:?}").contains("pw"));
    }

    #[test]
    fn rejects_malformed_users() {
        for item in [
            "",
            "a",
            "a:b",
            "a:b:c",
            "a:b:c:*",
            ":b:*",
            "a::*",
            "a:b:[*:r",
            "a:b[*:r]",
            "a:b:x[*:r]",
        ] {
            assert!(parse(item, &mut Vec::new()).is_err(), "{item:?}");
        }
    }
}
