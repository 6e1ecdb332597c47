//! Refuses to start k3s under a new node name, because Kubernetes cannot rename a Node. k3s would register a second
//! Node, and the pods with local volumes would wait for the first Node for ever.

/// kubelet's client certificate, which has the name of its Node. k3s fetches it anew at each start.
pub const KUBELET_CERTIFICATE: &str = "/var/lib/rancher/k3s/agent/client-kubelet.crt";
/// The id that `with-node-id` appends to the name. k3s draws a new one if the file is missing.
pub const NODE_ID_FILE: &str = "/etc/rancher/node/id";
/// Where [`NODE_ID_FILE`] is stored in the data directory. After a boot, the symbolic link to this place is missing
/// until the host is prepared.
pub const PERSISTENT_NODE_ID_FILE: &str = "/var/lib/rancher/k3s/node/id";

/// Splits off the eight hexadecimal digits that `with-node-id` appends to a name.
pub(super) fn split_id(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once('-').filter(|(_, id)| id.len() == 8 && id.bytes().all(|it| it.is_ascii_hexdigit()))
}

/// The cause and the remedy if Kubernetes knows a node as `old`, and k3s would now register another Node. With
/// `with-node-id`, `id` is the content of [`NODE_ID_FILE`], which may be empty.
pub fn refusal(old: &str, name: &str, id: Option<&str>, has_etcd: bool) -> Option<(String, String)> {
    let new = match id {
        None => name.to_owned(),
        Some("") => format!("{name}-NEW-ID"),
        Some(id) => format!("{name}-{id}"),
    };
    if old.eq_ignore_ascii_case(&new) {
        return None;
    }

    let cause = format!("Kubernetes knows this node as {old}, and cannot rename it to {new}");
    let is_name = |other: &str| other.eq_ignore_ascii_case(name);
    let repair = match (id, split_id(old)) {
        (Some(_), _) if is_name(old) => "remove with-node-id from node.yaml".to_owned(),
        (Some(_), Some((stem, old_id))) if is_name(stem) => format!("write {old_id} into {NODE_ID_FILE}"),
        (Some(_), Some((stem, _))) => format!("set NODE_NAME to {stem}"),
        (None, Some((stem, _))) if is_name(stem) => "put 'with-node-id: true' back into node.yaml".to_owned(),
        _ => format!("set NODE_NAME to {old}"),
    };

    // The deletion of a server's Node also removes its member of etcd.
    let how_to_give_up = if has_etcd {
        format!("run 'node-agent remove {old}' after that, and set this server up as a new node")
    } else {
        format!(
            "run 'initctl stop k3s --wait && rm {KUBELET_CERTIFICATE}' here and 'k3s kubectl delete node {old}' on a \
             server, and restart this node with the new name"
        )
    };

    Some((cause, format!("{repair}; to give up that Node and its local volumes, {how_to_give_up}")))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_changed_name_or_node_id_is_refused_with_its_repair() {
        for (old, name, id, repair) in [
            ("pc-1", "PC-1", None, ""),
            ("pc-0123abcd", "pc", Some("0123abcd"), ""),
            ("pc", "nas", None, "set NODE_NAME to pc"),
            ("pc-0123abcd", "nas", Some("0123abcd"), "set NODE_NAME to pc"),
            ("pc", "pc", Some(""), "remove with-node-id from node.yaml"),
            ("pc-1", "pc-1", Some("0123abcd"), "remove with-node-id from node.yaml"),
            ("pc-0123abcd", "pc", None, "put 'with-node-id: true' back into node.yaml"),
            ("pc-0123abcd", "pc", Some(""), "write 0123abcd into /etc/rancher/node/id"),
        ] {
            let (_, remedy) = super::refusal(old, name, id, false).unwrap_or_default();
            assert_eq!(remedy.split(';').next(), Some(repair), "{old} {name} {id:?}");
        }
    }
}
