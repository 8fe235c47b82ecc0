//! An unusable data directory is rejected with an explanation and left unchanged.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use jindou_core::model::id::{NodeId, SlotLayout};
use jindou_core::release::{CURRENT, PREVIOUS};
use jindou_storage::data_dir::{DataDir, DirError, FORMAT_VERSION};
use nix::unistd::{Uid, setfsuid};

const NODE: NodeId = NodeId(3);

fn open(path: &Path) -> Result<DataDir, DirError> {
    DataDir::open(path, NODE, SlotLayout::one_to_one(64))
}

/// Names, contents and times of everything under a directory.
fn snapshot_tree(path: &Path) -> Vec<(PathBuf, Option<Vec<u8>>, std::time::SystemTime)> {
    let mut all = Vec::new();
    let mut open = vec![path.to_owned()];
    while let Some(path) = open.pop() {
        let meta = fs::metadata(&path).unwrap();
        let content = if meta.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|e| e.unwrap().path()));
            None
        } else {
            Some(fs::read(&path).unwrap())
        };
        all.push((path, content, meta.modified().unwrap()));
    }
    all.sort();
    all
}

/// Asserts that opening fails with all the expected fragments and changes nothing.
fn assert_rejected(path: &Path, expected: &[&str]) {
    let before = snapshot_tree(path);
    let text = open(path).unwrap_err().to_string();
    assert_eq!(snapshot_tree(path), before, "something was touched");
    for label in expected.iter().chain(&[path.to_str().unwrap()]) {
        assert!(text.contains(label), "`{label}` is not in: {text}");
    }
}

#[test]
fn missing_or_empty_directory_is_initialized() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("a/b");
    let opened = open(&missing).unwrap();
    assert_eq!(opened.root(), missing);
    assert!(opened.created_ms() > 1_700_000_000_000);
    let empty = dir.path().join("empty");
    fs::create_dir(&empty).unwrap();
    let created = open(&empty).unwrap().created_ms();
    assert_eq!(open(&empty).unwrap().created_ms(), created);
}

#[test]
fn interrupted_initialization_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("LOCK"), "").unwrap();
    fs::write(dir.path().join("FORMAT.new"), "jind").unwrap();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    open(dir.path()).unwrap();
}

#[test]
fn wukongim_data_is_left_untouched() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["db/wukongimdb/shard000/MANIFEST-000001", "cluster/config/remote.json"] {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "x").unwrap();
    }
    assert_rejected(
        dir.path(),
        &["cluster, db", "WuKongIM v2", "untouched", "empty directory", "jindou import"],
    );
}

#[test]
fn unknown_files_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["a", "b", "c", "d", "e", "f", "g"] {
        fs::write(dir.path().join(name), "x").unwrap();
    }
    assert_rejected(dir.path(), &["a, b, c, d, e and 2 more"]);
}

#[test]
fn newer_format_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let newer = format!("format: {}", FORMAT_VERSION + 1);
    fs::write(dir.path().join("FORMAT"), format!("jindou\n{newer}\nsomething: new\n")).unwrap();
    let (found, known) = (newer.replace(':', ""), format!("reads up to {FORMAT_VERSION}"));
    assert_rejected(dir.path(), &[&found, &known, "newer build"]);
}

#[test]
fn opening_upgrades_only_to_the_previous_release() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("FORMAT");
    let text = |version| {
        format!("jindou\nformat: {version}\nnode: 3\nslots: 64\ncreated_unix_ms: 1700000000000\n")
    };
    fs::write(&path, text(1)).unwrap();
    assert_eq!(open(dir.path()).unwrap().created_ms(), 1_700_000_000_000);
    assert_eq!(fs::read_to_string(&path).unwrap(), text(PREVIOUS.data_format));
    for (requested, expected) in [(PREVIOUS, PREVIOUS), (CURRENT, CURRENT), (PREVIOUS, CURRENT)] {
        let dir = open(dir.path()).unwrap();
        dir.raise_format(requested.entry_format).unwrap();
        assert_eq!(dir.entry_format(), expected.entry_format);
        assert_eq!(fs::read_to_string(&path).unwrap(), text(expected.data_format));
    }
}

#[test]
fn corrupt_format_file_is_rejected() {
    for text in [
        "",
        "other\nformat: 1\n",
        "jindou\nformat: 1\nnode: x\nslots: 64\n",
        "jindou\nformat: 3\nnode: 3\nslots: 0\ncreated_unix_ms: 1\n",
        "jindou\nformat: 3\nnode: 3\nslots: 5\nslot_numbers: 64\ncreated_unix_ms: 1\n",
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("FORMAT"), text).unwrap();
        assert_rejected(dir.path(), &["FORMAT", "corrupt"]);
    }
}

#[test]
fn node_id_or_layout_mismatch_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path(), NodeId(9), SlotLayout::one_to_one(64)).unwrap());
    assert_rejected(dir.path(), &["node 9", "node 3"]);
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path(), NODE, SlotLayout::one_to_one(128)).unwrap());
    assert_rejected(dir.path(), &["128 slots", "64 are configured"]);
}

#[test]
fn layout_persists_until_reset() {
    let temp_dir = tempfile::tempdir().unwrap();
    assert_eq!(DataDir::read_layout(temp_dir.path()).unwrap(), None);
    let shared = SlotLayout::shared(64, 16);
    let dir = DataDir::open(temp_dir.path(), NODE, shared).unwrap();
    assert_eq!(DataDir::read_layout(temp_dir.path()).unwrap(), Some(shared));
    dir.reset_layout(SlotLayout::one_to_one(64)).unwrap();
    assert_eq!(DataDir::read_layout(temp_dir.path()).unwrap(), Some(SlotLayout::one_to_one(64)));
}

#[test]
fn a_directory_serves_one_process_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();
    assert_rejected(dir.path(), &["in use by another process"]);
    drop(first);
    open(dir.path()).unwrap();
}

/// Containers often mount a volume owned by another user.
#[test]
fn permission_error_names_the_owner() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    fs::set_permissions(&volume, fs::Permissions::from_mode(0o000)).unwrap();
    // Root could read it, so this thread temporarily switches user.
    let before = setfsuid(Uid::from_raw(65534));
    let text = open(&volume).unwrap_err().to_string();
    setfsuid(before);
    let owner = fs::metadata(&volume).unwrap().uid();
    assert!(text.contains(&format!("{} belongs to user {owner}", volume.display())), "{text}");
}

/// The directory contains tokens.
#[test]
fn world_access_is_revoked() {
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    let dir = tempfile::tempdir().unwrap();
    let new = dir.path().join("new");
    drop(open(&new).unwrap());
    assert_eq!(mode(&new), 0o700);
    // A world-readable directory, and one shared only with its group.
    for (before, after) in [(0o755, 0o700), (0o750, 0o750)] {
        fs::set_permissions(&new, fs::Permissions::from_mode(before)).unwrap();
        drop(open(&new).unwrap());
        assert_eq!(mode(&new), after);
    }
}

#[test]
fn regular_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "x").unwrap();
    assert!(matches!(open(&file), Err(DirError::Io { .. })));
}

#[test]
fn dotfiles_and_configuration_are_ignored() {
    let temp_dir = tempfile::tempdir().unwrap();
    for name in [".gitkeep", ".DS_Store", "wukongim.pid", "wk.yaml"] {
        fs::write(temp_dir.path().join(name), "").unwrap();
    }
    DataDir::read_layout(temp_dir.path()).unwrap();
    fs::write(temp_dir.path().join("ibdata1"), "").unwrap();
    assert!(DataDir::read_layout(temp_dir.path()).is_err());
}
