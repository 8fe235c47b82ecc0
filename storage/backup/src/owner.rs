//! The cluster that a destination belongs to (docs/internals/backup-format.md#ownership).

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Error,
    catalog::{Catalog, Scope},
    repository::{self, Repository},
    series::in_parallel,
};

const OWNER: &str = "owner";
const FIRST_CLAIM: &str = "claims/first";

/// A claim spells a hash of the cluster ID with this many digits of two bits.
const DIGITS: u64 = 16;

/// The recorded cluster ID.
pub(crate) fn owner(repository: &Repository) -> Result<Option<String>, Error> {
    read(repository, OWNER)
}

/// Makes the destination this cluster's, or fails if it is another's.
pub(crate) fn claim(repository: &Repository, cluster_id: &str) -> Result<(), Error> {
    repository.confirm()?;
    let ensure_own = |stored: Option<String>| match stored {
        Some(stored) if stored != cluster_id => {
            Err(Error::OtherCluster { stored, current: cluster_id.into() })
        }
        Some(_) | None => Ok(()),
    };
    let is_corrupt = match owner(repository) {
        Ok(Some(stored)) => return ensure_own(Some(stored)),
        Ok(None) => false,
        Err(Error::Repository(repository::Error::Corrupt { .. })) => true,
        Err(error) => return Err(error),
    };
    // Release 0.3.0 recorded no owner.
    for backup in Catalog::load_part(repository, Scope::Backups)?.backups {
        ensure_own(Some(backup.info.cluster.cluster_id))?;
    }
    repository.put_new(FIRST_CLAIM, cluster_id.as_bytes())?;
    ensure_own(read(repository, FIRST_CLAIM)?)?;

    // Some servers ignore the condition of that write. Two clusters differ in some digit, and each
    // writes its own before it looks for the others, so at least one of them fails.
    let hash = xxh3_64(cluster_id.as_bytes());
    let digit = |position: u64, offset: u64| {
        format!("claims/{position}-{}", ((hash >> (2 * position)) % 4 + offset) % 4)
    };
    in_parallel(&Vec::from_iter(0..DIGITS), |position| {
        repository.put_new(&digit(*position, 0), cluster_id.as_bytes())?;
        (1..4).try_for_each(|offset| ensure_own(read(repository, &digit(*position, offset))?))
    })?;
    if is_corrupt {
        repository.delete(OWNER)?;
    }
    repository.put_new(OWNER, cluster_id.as_bytes())?;
    Ok(())
}

fn read(repository: &Repository, name: &str) -> Result<Option<String>, Error> {
    match repository.get(name) {
        Err(repository::Error::Missing(_)) => Ok(None),
        cluster_id => Ok(Some(String::from_utf8_lossy(&cluster_id?).into_owned())),
    }
}
