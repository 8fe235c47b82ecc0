//! Corrupt and missing objects are named, and never produce wrong data.

use std::fs;

use super::{FULL, Fixture, INCREMENTAL, KEEP_ONE};
use crate::{
    Error, Target, VerifyOptions,
    catalog::Catalog,
    manifest::{Document, Manifest, Run},
    owner::claim,
    plan,
    run::seal_object,
    verify,
};

#[test]
fn every_corrupt_or_missing_object_is_reported() {
    let fixture = Fixture::new(1);
    fixture.backup(&FULL);
    fixture.model.state().is_idle = true;
    let backup = fixture.backup(&INCREMENTAL).id;
    fixture.archive(3, |_| fixture.model.state().run(5));
    let intact = fixture.restore(&Target::Latest).unwrap();
    // The other objects repeat these, or only help to find them.
    let needed = ["backups/", "data/", "sealed/"].map(|name| fixture.objects(name)).concat();
    for (number, name) in needed.iter().enumerate() {
        let path = fixture.directory.path().join(name);
        let original = fs::read(&path).unwrap();
        if name.starts_with("data/") && number % 2 == 0 {
            fs::remove_file(&path).unwrap();
        } else {
            fs::write(&path, &original[..original.len() - 1]).unwrap();
        }
        for problems in
            [fixture.check().problems, fixture.verify().problems, fixture.list().problems]
        {
            assert_eq!(Vec::from_iter(problems.iter().map(|found| &found.object)), [name]);
        }
        let report = fixture.verify();
        let is_restorable = fixture.restore(&Target::Backup(backup.clone())).is_ok();
        assert_eq!(report.unrestorable.contains(&backup), !is_restorable, "{name}");
        match fixture.restore(&Target::Latest) {
            Ok(cut) => assert_eq!(cut, intact),
            Err(error) => assert_eq!(&error.problem().unwrap().object, name),
        }
        if !name.starts_with("data/") {
            assert!(crate::prune(&fixture.repository, &KEEP_ONE, 0, &()).is_err());
        }
        fs::write(&path, original).unwrap();
    }
    fixture.assert_intact();
}

#[test]
fn corrupt_owner_is_rewritten_only_by_its_cluster() {
    let fixture = Fixture::new(1);
    fixture.backup(&FULL);
    fs::write(fixture.directory.path().join("owner"), "corrupt").unwrap();
    assert!(matches!(claim(&fixture.repository, "other"), Err(Error::OtherCluster { .. })));
    assert_eq!(fixture.list().problems[0].object, "owner");
    fixture.backup(&INCREMENTAL);
    fixture.assert_intact();
    assert_eq!(fixture.list().problems, []);
}

#[test]
fn incremental_does_not_build_on_a_corrupt_parent() {
    let fixture = Fixture::new(2);
    let parent = fixture.backup(&FULL).id;
    let snapshots = plan(&fixture.repository, &Target::Latest).unwrap().manifest.snapshots;
    let (first, second) = (&snapshots[0].layers[0], &snapshots[1].layers[0]);
    fixture.repository.delete(&first.object(first.objects - 1)).unwrap();
    // A valid object with a wrong value, which only the snapshot's checksum reveals.
    let mut data = fixture.repository.get(&second.object(second.objects - 1)).unwrap();
    *data.last_mut().unwrap() ^= 1;
    fixture.repository.put(&second.object(second.objects - 1), &data).unwrap();
    let backup = fixture.backup(&INCREMENTAL);
    fixture.restore_backup(&backup);
    let report = fixture.verify();
    assert_eq!((report.problems.len(), report.unrestorable), (2, vec![parent]));
    let options = VerifyOptions { backup: Some(backup.id), ..VerifyOptions::default() };
    assert_eq!(verify(&fixture.repository, &options, &()).unwrap().problems, []);
}

#[test]
fn missing_run_is_not_mistaken_for_the_end_of_the_archive() {
    let fixture = Fixture::new(1);
    let times = [(); 3].map(|()| fixture.archive(1, |_| ())[0]);
    let runs = Catalog::load(&fixture.repository).unwrap().runs;
    fixture.lose(&Run::object(&runs[1].id));
    fixture.lose(&seal_object(&runs[1].id));
    assert!(matches!(fixture.restore(&Target::Latest), Err(Error::NotRestorable(_))));
    let problems = fixture.verify().problems;
    assert_eq!(problems[0].object, Run::object(&runs[2].id));
    fixture.restore(&Target::Time(times[0])).unwrap();
}

#[test]
fn manifest_that_contradicts_its_objects_is_rejected() {
    let fixture = Fixture::new(1);
    fixture.backup(&FULL);
    let original = plan(&fixture.repository, &Target::Latest).unwrap().manifest;
    let edits: [fn(&mut Manifest); 6] = [
        |manifest| manifest.checkpoint.cut.set(1, u64::MAX),
        |manifest| manifest.checkpoint.cut.0.clear(),
        |manifest| manifest.chain_length = usize::MAX,
        |manifest| manifest.snapshots[1].index -= 1,
        |manifest| manifest.snapshots[1].layers[0].objects -= 1,
        |manifest| manifest.snapshots[1].layers[0].objects = u32::MAX,
    ];
    for edit in edits {
        let mut manifest = original.clone();
        edit(&mut manifest);
        manifest.store(&fixture.repository).unwrap();
        assert!(fixture.restore(&Target::Latest).unwrap_err().problem().is_some());
        assert_eq!(fixture.verify().unrestorable, [manifest.info.id]);
        fixture.objects("losses/").iter().for_each(|name| fixture.lose(name));
    }
    let unknown = fixture.restore(&Target::Backup("../repository.json".into()));
    assert!(matches!(unknown, Err(Error::UnknownBackup(_))));
}
