//! Users and their devices.

use jindou_core::model::{
    id::Name,
    row::{Device, TimeIndexed},
    scan::{DeviceSummary, ScanPage, ScanRows, TimeRange, UserSummary},
    token,
};

use super::{KeyRange, PageBudget, PageRequest, Result, cursor, merge_times};
use crate::{
    codec::Writer,
    error::StorageError,
    keyspace::{
        Table, device,
        index::creation_time::{self, Kind},
    },
};

/// Users ordered by their first device registration.
pub(super) fn page(
    page: &PageRequest<'_>,
    created: TimeRange,
    mut budget: PageBudget,
) -> Result<ScanPage> {
    let mut users = Vec::new();
    let mut last = None;
    let mut next = None;
    for key in page.by_creation_time(Kind::User, created)? {
        let key = key?;
        if !budget.can_examine() {
            next = last;
            break;
        }
        budget.examine(1);
        let (_, TimeIndexed::User(uid), created_ns) = creation_time::parse_key(&key)? else {
            return Err(StorageError::corrupt(creation_time::NAME, "key"));
        };
        if let Some(mut user) = user(page, uid)? {
            // Pagination uses this timestamp.
            user.times.created_ns = created_ns;
            if !budget.take(user.uid.len() + 64) {
                next = last;
                break;
            }
            users.push(user);
        }
        last = Some(key);
    }
    Ok(ScanPage { rows: ScanRows::Users(users), next: next.and_then(|key| cursor(&key)) })
}

/// One user.
pub(super) fn one(page: &PageRequest<'_>, uid: &Name) -> Result<ScanPage> {
    let users = user(page, uid.clone())?.into_iter().collect();
    Ok(ScanPage { rows: ScanRows::Users(users), next: None })
}

fn user(page: &PageRequest<'_>, uid: Name) -> Result<Option<UserSummary>> {
    let devices = all_devices(page, &uid)?;
    if devices.is_empty() {
        return Ok(None);
    }
    let times = merge_times(devices.iter().map(|(_, device)| device.times));
    let device_count = u64::try_from(devices.len()).unwrap_or(u64::MAX);
    Ok(Some(UserSummary { uid, times, device_count }))
}

/// Returns at most 256 devices.
fn all_devices(page: &PageRequest<'_>, uid: &str) -> Result<Vec<(u8, Device)>> {
    let range = KeyRange::with_prefix(&device::prefix(page.raft_group, uid)?);
    page.source
        .rows(Table::Device, range)
        .map(|row| {
            let (key, value) = row?;
            let (_, _, flag) = device::parse_key(&key)?;
            Ok((flag, device::decode(&value)?))
        })
        .collect()
}

fn summarize_device(uid: Name, device_flag: u8, device: &Device) -> DeviceSummary {
    DeviceSummary {
        uid,
        device_flag,
        level: device.level,
        has_token: !device.token.is_empty(),
        times: device.times,
    }
}

/// Devices in registration order.
pub(super) fn devices(
    page: &PageRequest<'_>,
    created: TimeRange,
    only: Option<u8>,
    mut budget: PageBudget,
) -> Result<ScanPage> {
    let mut devices = Vec::new();
    let mut last = None;
    let mut next = None;
    for key in page.by_creation_time(Kind::Device, created)? {
        let key = key?;
        if !budget.can_examine() {
            next = last;
            break;
        }
        budget.examine(1);
        let (_, TimeIndexed::Device(uid, flag), created_ns) = creation_time::parse_key(&key)?
        else {
            return Err(StorageError::corrupt(creation_time::NAME, "key"));
        };
        if only.is_none_or(|only| only == flag)
            && let Some(row) =
                page.source.value(Table::Device, &device::key(page.raft_group, &uid, flag)?)?
        {
            if !budget.take(uid.len() + 64) {
                next = last;
                break;
            }
            let mut found = summarize_device(uid, flag, &device::decode(&row)?);
            found.times.created_ns = created_ns;
            devices.push(found);
        }
        last = Some(key);
    }
    Ok(ScanPage { rows: ScanRows::Devices(devices), next: next.and_then(|key| cursor(&key)) })
}

/// The devices of one user.
pub(super) fn devices_of(page: &PageRequest<'_>, uid: &Name, only: Option<u8>) -> Result<ScanPage> {
    let devices = all_devices(page, uid)?;
    let devices = devices.iter().filter(|(flag, _)| only.is_none_or(|only| only == *flag));
    let devices =
        devices.map(|(flag, device)| summarize_device(uid.clone(), *flag, device)).collect();
    Ok(ScanPage { rows: ScanRows::Devices(devices), next: None })
}

/// Devices whose token is not a digest, including those that have no creation time.
pub(super) fn plain_tokens(page: &PageRequest<'_>, mut budget: PageBudget) -> Result<ScanPage> {
    let prefix = Writer::with_capacity(2).raft_group(page.raft_group).finish();
    let range = KeyRange::after(&prefix, page.cursor(&prefix)?);
    let (mut devices, mut last, mut next) = (Vec::new(), None, None);
    for row in range.into_iter().flat_map(|range| page.source.rows(Table::Device, range)) {
        let (key, value) = row?;
        let ((_, uid, flag), device) = (device::parse_key(&key)?, device::decode(&value)?);
        let is_plain = token::is_plain(&device.token);
        if !budget.can_examine() || (is_plain && !budget.take(uid.len() + 64)) {
            next = last;
            break;
        }
        budget.examine(1);
        devices.extend(is_plain.then(|| summarize_device(uid, flag, &device)));
        last = Some(key);
    }
    Ok(ScanPage { rows: ScanRows::Devices(devices), next: next.and_then(|key| cursor(&key)) })
}
