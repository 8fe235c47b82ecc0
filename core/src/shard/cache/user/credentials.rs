//! A user's stored tokens and revoked JWTs (docs/develop/authentication.md).

use super::User;
use crate::model::{
    import::DeviceDigest,
    row::{Device, JwtCutoffs, Row, TimeIndexed, Timestamps},
    token,
};

impl User {
    pub(crate) fn device(&self, flag: u8) -> Option<&Device> {
        self.devices.get(&flag)
    }

    /// Whether a token was ever registered, including one that has been revoked.
    pub(crate) fn has_devices(&self) -> bool {
        !self.devices.is_empty()
    }

    pub(crate) fn device_digests(&self) -> Vec<DeviceDigest> {
        let digest = |(flag, device): (&u8, &Device)| DeviceDigest {
            device_flag: *flag,
            device_level: device.level,
            token_digest: token::fingerprint(&self.uid, &device.token),
        };
        self.devices.iter().map(digest).collect()
    }

    /// Whether a token is the one registered for a device flag.
    pub(crate) fn has_token(&self, flag: u8, given: &str) -> bool {
        self.device(flag).is_some_and(|device| token::matches(&self.uid, given, &device.token))
    }

    /// The device flag under which a token is registered, if it is.
    pub(crate) fn flag_of(&self, token: &str) -> Option<u8> {
        self.devices.keys().copied().find(|flag| self.has_token(*flag, token))
    }

    /// Whether a JWT with this time of issue has been revoked for a device flag.
    pub(crate) fn has_revoked_jwt(&self, flag: u8, issued_ms: Option<i64>) -> bool {
        let own_ms = self.device(flag).map_or(0, |device| device.jwt_cutoffs.own_ms);
        let for_all = self.devices.values().map(|device| device.jwt_cutoffs.all_ms);
        let cutoff_ms = for_all.fold(own_ms, i64::max);
        cutoff_ms > 0 && issued_ms <= Some(cutoff_ms)
    }

    /// Registers a device, or changes it.
    pub(crate) fn set_device(
        &mut self,
        flag: u8,
        level: u8,
        token: String,
        time_ms: i64,
        rows: &mut Vec<Row>,
    ) {
        let uid = self.uid.clone();
        let mut date = |target, created_ns| rows.push(Row::TimeIndex { target, created_ns });
        if self.devices.values().all(|device| device.times.created_ns == 0) {
            let first = Timestamps::default().touch(&[uid.as_bytes()], time_ms);
            date(TimeIndexed::User(uid.clone()), first.created_ns);
        }
        let old = self.device(flag).cloned().unwrap_or_default();
        let times = old.times.touch(&[&[flag], uid.as_bytes()], time_ms);
        if old.times.created_ns == 0 {
            date(TimeIndexed::Device(uid, flag), times.created_ns);
        }
        self.write_device(flag, Device { level, token, times, ..old }, rows);
    }

    /// Revokes the JWTs issued so far, for one device flag or all. A device that this creates has no
    /// creation time, so no list of users or devices shows it.
    pub(crate) fn revoke_jwts(&mut self, flag: Option<u8>, time_ms: i64, rows: &mut Vec<Row>) {
        let holder = flag.or_else(|| self.devices.keys().copied().min()).unwrap_or(0);
        let mut device = self.device(holder).cloned().unwrap_or_default();
        let JwtCutoffs { own_ms, all_ms } = &mut device.jwt_cutoffs;
        let cutoff_ms = if flag.is_some() { own_ms } else { all_ms };
        *cutoff_ms = time_ms.max(*cutoff_ms);
        self.write_device(holder, device, rows);
    }

    /// Replaces plain tokens with their digests.
    pub(crate) fn digest_tokens(&mut self, rows: &mut Vec<Row>) {
        for (&device_flag, device) in &mut self.devices {
            if token::is_plain(&device.token) {
                device.token = token::digest(&self.uid, &device.token);
                // The deletion starts a purge of the old bytes.
                rows.push(Row::DeleteDevice { uid: self.uid.clone(), device_flag });
                rows.push(Row::Device {
                    uid: self.uid.clone(),
                    device_flag,
                    device: device.clone(),
                });
            }
        }
    }

    fn write_device(&mut self, device_flag: u8, device: Device, rows: &mut Vec<Row>) {
        self.devices.insert(device_flag, device.clone());
        rows.push(Row::Device { uid: self.uid.clone(), device_flag, device });
    }
}
