#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, thread};

use proptest::prelude::*;
use tempfile::{TempDir, tempdir};

use super::*;

const SECRET: &str = "0123456789abcdef";

fn with_key(dir: &Path, secret: &str) -> Config {
    Config { encryption_key: secret.to_owned(), ..Config::directory(dir) }
}

fn create() -> (TempDir, Repository) {
    let dir = tempdir().unwrap();
    let repository = Repository::open_or_create(&Config::directory(dir.path())).unwrap();
    (dir, repository)
}

fn names(repository: &Repository, dir: &str) -> Vec<String> {
    repository.list(dir).unwrap().into_iter().map(|object| object.name).collect()
}

#[test]
fn objects_are_stored_listed_and_deleted() {
    let (dir, repository) = create();
    for name in ["d/x/2", "d/x/1", "dd/1"] {
        repository.put(name, b"").unwrap();
    }
    let size = repository.put("d/x/1", &[7; 10_000]).unwrap();
    assert_eq!(repository.get("d/x/1").unwrap(), [7; 10_000]);
    assert_eq!(repository.get("d/x/2").unwrap(), b"");
    assert!(size < 100 && repository.list("d/").unwrap()[0].size == size);
    assert_eq!(names(&repository, ""), ["d/x/1", "d/x/2", "dd/1"]);
    for path in ["d", "d/x/1", DESCRIPTOR] {
        assert_eq!(fs::metadata(dir.path().join(path)).unwrap().permissions().mode() & 0o77, 0);
    }

    for name in ["d/x/1", "d/x/2", "d/x/2"] {
        repository.delete(name).unwrap();
    }
    assert_eq!(repository.get("d/x/1"), Err(Error::Missing("d/x/1".to_owned())));
    assert!(names(&repository, "d/x/").is_empty() && !dir.path().join("d/x").exists());
}

#[test]
fn directory_has_sizes_subdirectories_and_a_clock() {
    let (dir, repository) = create();
    let size = repository.put("d/x/1", b"abc").unwrap();
    assert_eq!(["d/x/1", "d/x"].map(|name| repository.size(name).unwrap()), [Some(size), None]);
    let claims = [("d/y/z/1", b"a"), ("d/y/z/1", b"b"), ("d/1", b"a"), ("d/1", b"a")];
    let won = claims.map(|(name, data)| repository.put_new(name, data).unwrap());
    assert_eq!(won, [true, false, true, true]);
    repository.store.put_new("d/1", Bytes::new(), &repository.control).unwrap();
    assert_eq!(repository.get("d/1").unwrap(), b"a");
    assert_eq!(repository.directories("d").unwrap(), ["x", "y"]);

    let written_ms = repository.list("d/x").unwrap()[0].modified_ms;
    assert!((written_ms..written_ms + 60_000).contains(&repository.now_ms().unwrap().unwrap()));
    assert_eq!(fs::read_dir(dir.path().join(directory::PARTIAL)).unwrap().count(), 0);
    assert_eq!(repository.delete_many(&names(&repository, "")), Ok(Vec::new()));
    assert!(repository.directories("d").unwrap().is_empty());
}

#[test]
fn stale_nfs_handles_are_retried_but_not_forever() {
    let stale = || std::io::Error::from(rustix::io::Errno::STALE);
    let mut results = [Err(stale()), Err(stale()), Ok(7)].into_iter();
    assert_eq!(directory::retry_stale(|| results.next().unwrap()).unwrap(), 7);
    assert!(directory::retry_stale(|| Err::<(), _>(stale())).is_err());
}

#[test]
fn objects_of_several_frames_round_trip() {
    for size in [128 << 10, (128 << 10) + 1, 400_000] {
        let data: Vec<u8> = (0..=250).cycle().take(size).collect();
        let mut stored = object::encode("a", &data, None).unwrap();
        assert!(object::decode("a", &mut stored, None).unwrap() == data, "{size}");
    }
}

/// The fixtures were written by a separate implementation. Never regenerate them.
#[test]
fn version_1_stays_readable() {
    for (name, secret) in [("plain", ""), ("encrypted", SECRET)] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/repository/fixtures").join(name);
        let repository = Repository::open(&with_key(&dir, secret)).unwrap();
        assert_eq!(repository.get("object").unwrap(), b"jindou ".repeat(20));
    }
}

#[test]
fn wrong_key_is_distinguished_from_corruption() {
    let bytes = descriptor::create(SECRET).unwrap();
    let error = |bytes: &[u8], secret| descriptor::unlock(bytes, secret).err().unwrap();
    assert_eq!(error(&bytes, "another secret key"), Error::WrongKey);
    assert_eq!(error(&bytes, ""), Error::KeyRequired);
    assert_eq!(error(&descriptor::create("").unwrap(), SECRET), Error::NotEncrypted);
    let newer = descriptor::wrap(r#"{"version":2,"encryption":"new"}"#);
    assert_eq!(error(&newer, SECRET), Error::UnsupportedVersion(2));
    for bit in 0..bytes.len() * 8 {
        let mut bytes = bytes.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(matches!(error(&bytes, SECRET), Error::Corrupt { .. }), "bit {bit}");
    }
}

#[test]
fn flipped_truncated_and_renamed_objects_are_corrupt() {
    for key in [None, Some(&Key([1; 32]))] {
        let stored = object::encode("a", b"token", key).unwrap();
        assert_eq!(stored.windows(5).any(|bytes| bytes == b"token"), key.is_none());
        assert_eq!(stored == object::encode("a", b"token", key).unwrap(), key.is_none());
        let mut cases = vec![("b", stored.clone())];
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 1;
            cases.extend([("a", flipped), ("a", stored[..at].to_vec())]);
        }
        for (name, mut bytes) in cases {
            assert!(matches!(object::decode(name, &mut bytes, key), Err(Error::Corrupt { .. })));
        }
    }
}

#[test]
fn encryption_detects_changes_with_a_valid_checksum() {
    let key = Some(&Key([1; 32]));
    let stored = object::encode("a", b"token", key).unwrap();
    let content = &stored[..stored.len() - 16];
    let decode = |name, mut bytes: Vec<u8>| {
        bytes.extend(object::checksum(name, &bytes));
        object::decode(name, &mut bytes, key)
    };
    assert_eq!(decode("a", content.to_vec()).unwrap(), b"token");
    assert_eq!(decode("b", content.to_vec()), Err(corrupt("b", "authentication failed")));
    for at in 0..content.len() {
        let mut bytes = content.to_vec();
        bytes[at] ^= 0x80;
        assert!(decode("a", bytes).is_err(), "byte {at}");
    }
}

#[test]
fn concurrent_creators_and_writers_agree() {
    let dir = tempdir().unwrap();
    let config = &with_key(&dir.path().join("new/repository"), SECRET);
    thread::scope(|scope| {
        for name in ["d/x/1", "d/x/2"] {
            scope.spawn(move || {
                let repository = Repository::open_or_create(config).unwrap();
                for _ in 0..10 {
                    repository.delete(name).unwrap();
                    repository.list("").unwrap();
                    repository.put(name, b"x").unwrap();
                }
            });
        }
    });
    let repository = Repository::open(config).unwrap();
    assert_eq!(["d/x/1", "d/x/2"].map(|name| repository.get(name).unwrap()), [b"x"; 2]);
}

#[test]
fn foreign_directory_is_left_untouched() {
    let dir = tempdir().unwrap();
    let config = Config::directory(dir.path());
    fs::create_dir(dir.path().join("data")).unwrap();
    assert!(matches!(Repository::open(&config), Err(Error::NotARepository(_))));
    assert!(Repository::open_or_create(&config).unwrap_err().to_string().contains("not empty"));
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    fs::rename(dir.path().join("data"), dir.path().join("lost+found")).unwrap();
    Repository::open_or_create(&config).unwrap();
}

#[test]
fn unmounted_directory_is_unavailable() {
    let (dir, repository) = create();
    fs::remove_dir_all(&dir).unwrap();
    fs::create_dir(&dir).unwrap();
    for error in [
        repository.put("a", b"").err(),
        repository.get("a").err(),
        repository.delete("a").err(),
        repository.size("a").err(),
        repository.put_new("a", b"").err(),
        repository.directories("").err(),
        repository.now_ms().err(),
        repository.list("").err(),
    ] {
        assert!(matches!(error, Some(Error::Unavailable { .. })), "{error:?}");
    }
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn interrupted_writes_are_hidden_and_expire() {
    let (dir, repository) = create();
    repository.put("a", b"").unwrap();
    let partial = dir.path().join(directory::PARTIAL).join("0f");
    fs::write(&partial, "half").unwrap();
    for (time, is_kept) in [(1, true), (u64::MAX, false)] {
        repository.remove_partial(time).unwrap();
        assert_eq!(partial.exists(), is_kept);
        assert_eq!(names(&repository, ""), ["a"]);
    }
}

#[test]
fn names_and_sizes_are_limited() {
    for name in ["", "/a", "a/", "a//b", "../a", "a/../b", "a b", DESCRIPTOR, &"a".repeat(256)] {
        assert!(checked(name).is_err(), "{name}");
    }
    let (dir, repository) = create();
    assert!(matches!(repository.delete(DESCRIPTOR), Err(Error::Config(_))));
    let large = vec![0; MAX_OBJECT_BYTES + 1];
    assert_eq!(repository.put("a", &large), Err(Error::TooLarge("a".to_owned())));
    fs::File::create(dir.path().join("a")).unwrap().set_len(MAX_STORED_BYTES + 1).unwrap();
    assert_eq!(repository.get("a"), Err(corrupt("a", "too large")));
    assert!(zstd::zstd_safe::compress_bound(MAX_OBJECT_BYTES) as u64 + 100 < MAX_STORED_BYTES);
}

#[test]
fn settings_are_validated_without_revealing_secrets() {
    let validate = |destination: &str, secret| with_key(Path::new(destination), secret).validate();
    for destination in ["backups", "/mnt/a b", "s3://b", "s3://b/", "s3://b/p/q/"] {
        assert_eq!(validate(destination, SECRET), Ok(()));
    }
    for destination in ["", "s3://", "s3:/b", "S3://b", "gs://b", "s3://a:hush@b", "s3://b/../c"] {
        assert!(!validate(destination, "").unwrap_err().to_string().contains("hush"));
    }
    assert!(validate("backups", "short").is_err());
    assert!(!format!("{:?}", with_key(Path::new("backups"), SECRET)).contains(SECRET));
}

proptest! {
    #[test]
    fn parsers_accept_or_reject_any_input(
        bytes in any::<Vec<u8>>(),
        text in r"(s3://|http://|</?ListBucketResult>|</?Contents>|</?Key>|&#?|<Code>|<Message>|\[default\]|key=|\{bucket\}|[a/.:<\n]|\PC){0,10}",
    ) {
        fuzz(&bytes);
        fuzz(text.as_bytes());
    }
}
