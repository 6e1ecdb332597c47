//! The findings about the certificates of k3s.

use k3s_policy::certificates::Certificates;

use super::finding::{Finding, Kind};

/// The faults of `certificates` at `now`, in seconds since 1970.
pub fn findings(certificates: &Certificates, now: u64) -> Vec<Finding> {
    let leaf = certificates.overdue_warning(now).map(|text| Finding::fault(Kind::Certificates, "leaf", text));
    let authority = certificates.authority_warning(now).map(|text| Finding::fault(Kind::Certificates, "ca", text));
    leaf.into_iter().chain(authority.map(Finding::cluster_wide)).collect()
}
