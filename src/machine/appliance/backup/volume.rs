//! The volumes of k3s's local-path provisioner, whose directories are named `pvc-UID_NAMESPACE_CLAIM`.

use super::copy::{Kind, Snapshot};

/// `NAMESPACE/CLAIM` for the directory of a volume. Kubernetes allows no underscore in either name.
pub fn claim(path: &str) -> Option<String> {
    let mut parts = path.rsplit('/').next()?.strip_prefix("pvc-")?.split('_').skip(1);
    let (namespace, claim) = (parts.next()?, parts.next()?);
    parts.next().is_none().then(|| format!("{namespace}/{claim}"))
}

/// The name of a source for the owner: its claim, or else its path.
pub fn name(path: &str) -> String {
    claim(path).unwrap_or_else(|| path.to_owned())
}

/// The snapshot from which a claim is restored: the last one until `until` that has its data, or else a partial one.
pub fn choose<'a>(all: &'a [Snapshot], wanted: &str, until: u64) -> Option<&'a Snapshot> {
    let candidates = || all.iter().filter(|it| it.time <= until && claim(&it.path).as_deref() == Some(wanted));
    candidates().rfind(|it| it.kind.has_data()).or_else(|| candidates().rfind(|it| it.kind == Kind::Partial))
}

#[cfg(test)]
mod tests {
    use super::{Kind, Snapshot, choose};

    #[test]
    fn a_restore_takes_no_empty_snapshot_and_a_partial_one_last() {
        let all = [
            (1, "a_db", Kind::Empty),
            (2, "a_db", Kind::Partial),
            (3, "a_db", Kind::Complete),
            (4, "a_db", Kind::Live),
            (5, "a_db", Kind::Partial),
            (6, "a_db", Kind::Empty),
            (7, "ba_db", Kind::Complete),
        ]
        .map(|(time, name, kind)| {
            let path = format!("/storage/pvc-{time}_{name}");
            Snapshot { id: String::new(), time, path, node_id: String::new(), kind, bytes: 0 }
        });

        let chosen = [1, 2, 3, 9].map(|until| choose(&all, "a/db", until).map(|snapshot| snapshot.time));
        assert_eq!(chosen, [None, Some(2), Some(3), Some(4)]);
    }
}
