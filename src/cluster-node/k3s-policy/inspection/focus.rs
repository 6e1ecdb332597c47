//! Chooses the pods to inspect. The API cannot select the pods that are not ready, and the list of all pods is large.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::api::Request;
use crate::drain::objects::{Map, Workload};
use crate::drain::requests;

/// Beyond these limits, one list of all pods is cheaper.
const MAX_REQUESTS: usize = 6;
const MAX_SELECTIONS: usize = 200;

/// A set of pods that the API can list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Selection {
    /// Those of a namespace that have all these labels.
    Labelled(String, Map),
    /// Those of a node.
    Node(String),
}

/// The pods that the next inspection reads.
pub type Focus = BTreeSet<Selection>;

/// A few requests whose answers contain the pods of `focus`. Each selection is narrowed to its rarest label: the one
/// that the fewest `workloads` use. Labels with the same key are combined into one request.
pub fn requests(focus: &Focus, workloads: &[Workload]) -> Vec<Request> {
    let mut all = Vec::new();
    let mut values_by_key = BTreeMap::<&str, Vec<&str>>::new();
    for selection in focus {
        match selection {
            Selection::Node(name) => all.push(requests::pods_of(name)),
            Selection::Labelled(namespace, labels) => {
                let usable = labels.iter().filter(|(_, value)| !value.is_empty());
                match usable.min_by_key(|(key, value)| count_users(workloads, key, value)) {
                    Some((key, value)) => values_by_key.entry(key).or_default().push(value),
                    None => all.push(Request::get(format!("/api/v1/namespaces/{namespace}/pods"))),
                }
            }
        }
    }

    for (key, values) in values_by_key {
        all.push(Request::get(format!("/api/v1/pods?labelSelector={key}+in+({})", values.join(","))));
    }
    if all.len() > MAX_REQUESTS || focus.len() > MAX_SELECTIONS { vec![requests::pods()] } else { all }
}

/// The number of workloads whose selector has this label.
fn count_users(workloads: &[Workload], key: &str, value: &str) -> usize {
    workloads.iter().filter(|it| it.spec.selector.match_labels.get(key).is_some_and(|found| found == value)).count()
}
