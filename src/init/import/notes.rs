//! The notes of a translation: what does not keep its meaning, and where.

use serde::{Deserialize, Serialize};

use base::text::printable;

/// Each difference in meaning, with the places to which it applies.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Notes(Vec<(String, Vec<String>)>);

impl Notes {
    pub(crate) fn add(&mut self, place: &str, text: &str) {
        match self.0.iter_mut().find(|(known, _)| known == text) {
            Some((_, places)) if places.iter().any(|known| known == place) => {}
            Some((_, places)) => places.push(place.to_owned()),
            None => self.0.push((text.to_owned(), vec![place.to_owned()])),
        }
    }

    /// One line for each difference.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(text, places)| printable(&format!("{}: {text}", places.join(", "))))
    }
}
