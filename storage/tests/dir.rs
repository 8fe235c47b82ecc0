//! An unusable data directory is rejected with an explanation and left unchanged.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use jindou_core::id::{NodeId, Slots};
use jindou_storage::dir::{DataDir, DirError, FORMAT_VERSION};
use nix::unistd::{Uid, setfsuid};

const NODE: NodeId = NodeId(3);

fn open(path: &Path) -> Result<DataDir, DirError> {
    DataDir::open(path, NODE, Slots::single(64))
}

/// Names, contents and times of everything under a directory.
fn picture(path: &Path) -> Vec<(PathBuf, Option<Vec<u8>>, std::time::SystemTime)> {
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
fn refused(path: &Path, words: &[&str]) {
    let before = picture(path);
    let text = open(path).unwrap_err().to_string();
    assert_eq!(picture(path), before, "something was touched");
    for word in words.iter().chain(&[path.to_str().unwrap()]) {
        assert!(text.contains(word), "`{word}` is not in: {text}");
    }
}

#[test]
fn a_missing_and_an_empty_directory_become_ours() {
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
fn a_first_start_that_died_early_is_gone_over() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("LOCK"), "").unwrap();
    fs::write(dir.path().join("FORMAT.new"), "jind").unwrap();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    open(dir.path()).unwrap();
}

#[test]
fn another_programs_data_stays_untouched() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["db/wukongimdb/shard000/MANIFEST-000001", "cluster/config/remote.json"] {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "x").unwrap();
    }
    refused(
        dir.path(),
        &["cluster, db", "WuKongIM v2", "untouched", "empty directory", "jindou import"],
    );
}

#[test]
fn any_other_file_is_foreign_too() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["a", "b", "c", "d", "e", "f", "g"] {
        fs::write(dir.path().join(name), "x").unwrap();
    }
    refused(dir.path(), &["a, b, c, d, e and 2 more"]);
}

#[test]
fn a_newer_format_is_left_to_the_newer_build() {
    let dir = tempfile::tempdir().unwrap();
    let newer = format!("format: {}", FORMAT_VERSION + 1);
    fs::write(dir.path().join("FORMAT"), format!("jindou\n{newer}\nsomething: new\n")).unwrap();
    let (found, known) = (newer.replace(':', ""), format!("reads up to {FORMAT_VERSION}"));
    refused(dir.path(), &[&found, &known, "newer build"]);
}

#[test]
fn an_older_format_is_upgraded_so_that_older_builds_refuse_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("FORMAT");
    let text = |version| {
        format!("jindou\nformat: {version}\nnode: 3\nslots: 64\ncreated_unix_ms: 1700000000000\n")
    };
    fs::write(&path, text(1)).unwrap();
    assert_eq!(open(dir.path()).unwrap().created_ms(), 1_700_000_000_000);
    assert_eq!(fs::read_to_string(&path).unwrap(), text(FORMAT_VERSION));
}

#[test]
fn a_damaged_format_file_is_told() {
    for text in [
        "",
        "other\nformat: 1\n",
        "jindou\nformat: 1\nnode: x\nslots: 64\n",
        "jindou\nformat: 3\nnode: 3\nslots: 0\ncreated_unix_ms: 1\n",
        "jindou\nformat: 3\nnode: 3\nslots: 5\nslot_numbers: 64\ncreated_unix_ms: 1\n",
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("FORMAT"), text).unwrap();
        refused(dir.path(), &["FORMAT", "corrupt"]);
    }
}

#[test]
fn another_node_and_another_slot_count_are_told() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path(), NodeId(9), Slots::single(64)).unwrap());
    refused(dir.path(), &["node 9", "node 3"]);
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path(), NODE, Slots::single(128)).unwrap());
    refused(dir.path(), &["128 slots", "64 are configured"]);
}

#[test]
fn a_directory_keeps_how_its_slots_are_numbered_until_it_begins_again() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(DataDir::look(folder.path()).unwrap(), None);
    let shared = Slots::shared(64, 16);
    let dir = DataDir::open(folder.path(), NODE, shared).unwrap();
    assert_eq!(DataDir::look(folder.path()).unwrap(), Some(shared));
    dir.begin_again(64).unwrap();
    assert_eq!(DataDir::look(folder.path()).unwrap(), Some(Slots::single(64)));
}

#[test]
fn a_directory_serves_one_process_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();
    refused(dir.path(), &["in use by another process"]);
    drop(first);
    open(dir.path()).unwrap();
}

/// Containers often mount a volume owned by another user.
#[test]
fn a_directory_that_we_may_not_read_is_told_with_its_owner() {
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
fn other_users_may_not_look_into_the_directory() {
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
fn a_file_is_no_directory() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "x").unwrap();
    assert!(matches!(open(&file), Err(DirError::Io { .. })));
}

#[test]
fn what_tools_leave_in_a_folder_is_nobodys_data() {
    let folder = tempfile::tempdir().unwrap();
    for name in [".gitkeep", ".DS_Store", "wukongim.pid", "wk.yaml"] {
        fs::write(folder.path().join(name), "").unwrap();
    }
    DataDir::look(folder.path()).unwrap();
    fs::write(folder.path().join("ibdata1"), "").unwrap();
    assert!(DataDir::look(folder.path()).is_err());
}
