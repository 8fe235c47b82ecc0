//! `LD_PRELOAD` libraries for fault injection: `hold.c` blocks every fsync, `lossy.c` discards
//! unsynced data on a kill, `faulty.c` injects I/O errors, and `clock.c` starts the clock in 1970.

pub use jindou_testkit::shim::{library, set_fault};

/// Tests the lossy disk itself with short Python scripts.
mod tests {
    use std::{fs, process::Command};

    use super::library;
    use jindou_testkit::copy_dir;

    /// Runs a Python script in the root directory and returns the names and contents of the files
    /// that would survive a power failure.
    fn surviving_files(before: &[(&str, &str)], program: &str) -> Vec<(String, String)> {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let (root, shadow) = (dir.path().join("root"), dir.path().join("shadow"));
        fs::create_dir(&root).unwrap();
        for (name, text) in before {
            fs::write(root.join(name), text).unwrap();
        }
        copy_dir(&root, &shadow);
        let program = format!(
            "import os\n\
             def sync(path):\n    d = os.open(path, os.O_RDONLY); os.fsync(d); os.close(d)\n\
             def put(path, data, at=0, flags=os.O_CREAT):\n    \
                 d = os.open(path, os.O_RDWR | flags); os.pwrite(d, data, at); return d\n{program}"
        );
        let status = Command::new("python3")
            .args(["-B", "-S", "-E", "-c", &program])
            .env("LD_PRELOAD", library("lossy"))
            .env("JINDOU_SHIM_ROOT", &root)
            .env("JINDOU_SHIM_SHADOW", &shadow)
            .current_dir(&root)
            .status()
            .unwrap();
        assert!(status.success());
        let mut out = Vec::new();
        let mut dirs = vec![shadow.clone()];
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    dirs.push(path);
                    continue;
                }
                let name = path.strip_prefix(&shadow).unwrap().to_str().unwrap().to_owned();
                out.push((name, fs::read_to_string(&path).unwrap()));
            }
        }
        out.sort();
        out
    }

    fn pairs(expected: &[(&str, &str)]) -> Vec<(String, String)> {
        let owned = |&(name, text): &(&str, &str)| (name.to_owned(), text.to_owned());
        expected.iter().map(owned).collect()
    }

    #[test]
    fn keeps_only_fsynced_data() {
        let left = surviving_files(
            &[("log", "0123456789")],
            "d = put('log', b'AB', 2); os.fdatasync(d); os.pwrite(d, b'XY', 6); os.pwrite(d, b'more', 10)\n\
             e = put('new', b'kept'); os.fsync(e); os.write(e, b'lost, but')\n\
             put('never', b'lost')",
        );
        assert_eq!(left, pairs(&[("log", "01AB456789"), ("new", "kept")]));
    }

    #[test]
    fn keeps_dsync_writes() {
        let left = surviving_files(
            &[("log", "0123456789"), ("other", "old")],
            "d = put('log', b'AB', 2, os.O_DSYNC); os.pwrite(d, b'YZ', 8); put('other', b'new')",
        );
        assert_eq!(left, pairs(&[("log", "01AB4567YZ"), ("other", "old")]));
    }

    #[test]
    fn keeps_all_writes_between_fsyncs() {
        let left = surviving_files(
            &[],
            "d = put('log', b'one'); os.fsync(d)\n\
             os.lseek(d, 3, 0); os.write(d, b'two'); os.writev(d, [b'three', b'four']); e = os.dup(d); os.write(e, b'five')\n\
             os.fsync(d); os.write(d, b'six')",
        );
        assert_eq!(left, pairs(&[("log", "onetwothreefourfive")]));
    }

    #[test]
    fn keeps_sparse_preallocation() {
        let left = surviving_files(
            &[],
            "d = os.open('log', os.O_RDWR | os.O_CREAT); os.ftruncate(d, 8); os.fsync(d)\n\
             os.pwrite(d, b'ab', 0); os.fsync(d); os.pwrite(d, b'cd', 2)",
        );
        assert_eq!(left, pairs(&[("log", "ab\0\0\0\0\0\0")]));
    }

    #[test]
    fn discards_truncated_data() {
        let left = surviving_files(
            &[("log", "0123456789")],
            "d = put('log', b'', 0); os.ftruncate(d, 4); os.fsync(d); os.ftruncate(d, 2); os.ftruncate(d, 6); os.fsync(d); os.ftruncate(d, 0)",
        );
        assert_eq!(left, pairs(&[("log", "01\0\0\0\0")]));
    }

    #[test]
    fn rename_needs_fsync() {
        let program = "os.close(put('tmp', b'new')); sync('tmp'); os.rename('tmp', 'current')\n";
        let before = [("current", "old")];
        assert_eq!(surviving_files(&before, program), pairs(&[("current", "old"), ("tmp", "new")]));
        let with_folder = format!("{program}sync('.')");
        assert_eq!(surviving_files(&before, &with_folder), pairs(&[("current", "new")]));
        let with_file = format!("{program}sync('current')");
        assert_eq!(surviving_files(&before, &with_file), pairs(&[("current", "new")]));
    }

    #[test]
    fn renamed_directory_keeps_its_fsynced_data() {
        let program = "os.makedirs('a/0'); d = put('a/0/x', b'one'); os.fsync(d); os.pwrite(d, b'two', 3); os.rename('a', 'b')\n";
        for (then, expected) in [
            ("", ("a/0/x", "one")),
            ("sync('.')", ("b/0/x", "one")),
            ("sync('.'); os.rename('b/0/x', 'b/0/y'); os.fsync(d)", ("b/0/y", "onetwo")),
        ] {
            assert_eq!(surviving_files(&[], &format!("{program}{then}")), pairs(&[expected]));
        }
    }

    #[test]
    fn unlink_needs_directory_fsync() {
        let before = [("a", "1"), ("b", "2")];
        assert_eq!(surviving_files(&before, "os.remove('a')"), pairs(&before));
        assert_eq!(surviving_files(&before, "os.remove('a'); sync('.')"), pairs(&before[1..]));
    }

    #[test]
    fn unsynced_file_in_synced_directory_is_empty() {
        let left = surviving_files(
            &[("old", "1")],
            "os.remove('old'); put('new', b'lost'); os.mkdir('d'); put('d/x', b'kept'); sync('d/x'); sync('.')",
        );
        assert_eq!(left, pairs(&[("d/x", "kept"), ("new", "")]));
    }
}
