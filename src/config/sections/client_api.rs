//! Settings of the client API (docs/reference/client-api.md#settings). Its address is in `listen`.

use std::time::Duration;

use jindou_api::ClientApiSettings;

use crate::config::{
    Admission, ConfigError, Listen,
    keys::{self, Key},
    parsing::{file_format::RawValue, raw_config::Entry, reader::Reader, value},
};

/// Returns `None` if the client API is off. Its settings are validated in any case.
pub(in crate::config) fn read(
    reader: &mut Reader<'_>,
    listen: &Listen,
    admission: &Admission,
) -> Option<ClientApiSettings> {
    let settings = ClientApiSettings {
        device_flags: device_flags(reader),
        edit_time_ms: window_ms(reader, &keys::CLIENT_API_EDIT_TIME),
        recall_time_ms: window_ms(reader, &keys::CLIENT_API_RECALL_TIME),
        rate_max: reader.number_u32(&keys::CLIENT_API_RATE),
        ..ClientApiSettings::default()
    };
    let (port, is_tls) = (listen.client_api.as_ref()?.port, listen.is_client_api_tls);
    let requirements = [
        (admission.token_auth, "tokenAuthOn: true"),
        (
            settings.device_flags.as_ref().is_none_or(|flags| !flags.is_empty()),
            "clientApi.deviceFlags: list the device flags whose credentials it accepts, or *",
        ),
    ];
    let missing = requirements.into_iter().filter_map(|(is_met, text)| (!is_met).then_some(text));
    let missing: Vec<&str> = missing.collect();
    if !missing.is_empty() {
        reader.fatal.get_or_insert(ConfigError::ClientApi { missing });
    }
    Some(ClientApiSettings { port, is_tls, ..settings })
}

/// Returns `None` for `*`.
fn device_flags(reader: &mut Reader<'_>) -> Option<Vec<u8>> {
    let key = &keys::CLIENT_API_FLAGS;
    let input = reader.list(key).join(",");
    if input == "*" {
        return None;
    }
    let items = input.split(',').map(str::trim).filter(|item| !item.is_empty());
    let flags: Result<Vec<u8>, _> = items.map(str::parse).collect();
    if flags.is_err() {
        let reason = "expected device flags from 0 to 255, or only *".to_owned();
        let error = ConfigError::InvalidSecuritySetting { key: key.name, input, reason };
        reader.fatal.get_or_insert(error);
    }
    Some(flags.unwrap_or_default())
}

/// Unlike for other durations, zero does not select the default.
fn window_ms(reader: &mut Reader<'_>, key: &'static Key) -> u64 {
    if let Some(Entry { raw: RawValue::Scalar { text, .. }, origin }) = reader.raw(key)
        && value::duration(text) == Some(Duration::ZERO)
    {
        reader.record(key, "0".to_owned(), origin.clone());
        return 0;
    }
    u64::try_from(reader.duration(key).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use crate::config::tests::{config, config_error, warnings_of};

    const ON: [(&str, &str); 2] =
        [("WK_CLIENTAPI_ADDR", "http://:5002"), ("WK_TOKENAUTHON", "true")];

    #[test]
    fn address_requires_authentication_flags_and_scheme() {
        assert!(config("clientApi: {deviceFlags: 1}", &[]).client_api.is_none());
        let error = config_error("clientApi: {addr: 'http://:5002'}\ntokenAuthOn: false", &[]);
        assert!(error.contains("tokenAuthOn") && error.contains("deviceFlags"), "{error}");
        assert!(config_error("clientApi: {deviceFlags: []}", &ON).contains("deviceFlags"));
        let closed = "profile: closed\nclientTls: gateway\nclientApi: {deviceFlags: 1}";
        for (address, expected) in [
            (":5002", "http:// or https://"),
            ("wss://:5002", "http:// or https://"),
            ("http://host", "port"),
            ("https://:5002", "wssConfig.certFile"),
        ] {
            let error = config_error(closed, &[("WK_CLIENTAPI_ADDR", address)]);
            assert!(error.contains("clientApi.addr") && error.contains(expected), "{error}");
        }
        let file = format!("{closed}\nwssConfig: {{certFile: c, keyFile: k}}");
        let https = config(&file, &[("WK_CLIENTAPI_ADDR", "HTTPS://:5002")]);
        assert!(https.listen.is_client_api_tls && https.listen.certificate.is_some());
        assert_eq!(warnings_of(&https), Vec::<String>::new());
    }

    #[test]
    fn device_flags_are_numbers_or_all() {
        let file = |flags: &str| format!("clientApi: {{deviceFlags: {flags}}}");
        let read = |flags: &str| config(&file(flags), &ON).client_api.unwrap().device_flags;
        assert_eq!([read("'*'"), read("0")], [None, Some(vec![0])]);
        for list in ["[1, 2]", "1 2", "'1, 2'"] {
            assert_eq!(read(list), Some(vec![1, 2]));
        }
        for invalid in ["256", "web", "[1, '*']"] {
            assert!(config_error(&file(invalid), &ON).contains("0 to 255"), "{invalid}");
        }
    }

    #[test]
    fn zero_disables_a_window() {
        let file = |more: &str| format!("clientApi: {{deviceFlags: 1, {more}}}");
        let read = |more: &str| {
            let config = config(&file(more), &ON);
            assert_eq!(warnings_of(&config), Vec::<String>::new());
            config.client_api.map(|it| (it.edit_time_ms, it.recall_time_ms, it.rate_max)).unwrap()
        };
        assert_eq!(read(""), (900_000, 120_000, 20));
        assert_eq!(read("editTime: 0, recallTime: 1h, rateMax: 3"), (0, 3_600_000, 3));
        assert_eq!(read("recallTime: 0s"), (900_000, 0, 20));
        assert!(config_error(&file("editTime: 900"), &ON).contains("clientApi.editTime"));
    }

    #[test]
    fn plaintext_credentials_are_reported() {
        let count = |file: &str| {
            let settings = config(file, &ON).insecure_settings();
            settings.iter().filter(|text| text.starts_with("clientApi.")).count()
        };
        assert_eq!(count("clientApi: {deviceFlags: '*'}"), 2);
        assert_eq!(count("clientApi: {deviceFlags: 1}"), 1);
        assert_eq!(count("clientApi: {deviceFlags: '*'}\nclientTls: gateway"), 0);
    }
}
