//! The statistics of a node for `serf info`: sections of keys and values.

use crate::Name;
use crate::serf::SerfStats;
use crate::wire::tags::Tags;

#[derive(Clone, Debug, Default)]
pub struct Stats {
    pub name: Name,
    /// Facts about the program and its system, with the keys of Serf's agent: `os`, `arch`, `version`, ...
    pub runtime: Vec<(&'static str, String)>,
    /// Serf's statistics.
    pub serf: SerfStats,
    /// memberlist's health score; 0 is healthy.
    pub health: u32,
    pub encrypted: bool,
    pub tags: Tags,
    /// The event handlers: the events, and the command for them.
    pub event_handlers: Tags,
}

impl Stats {
    /// Returns the sections, each with its name.
    pub fn sections(&self) -> [(&'static str, Tags); 5] {
        let text = |(key, value): (&str, String)| (Name::from(key), Name::from(value.as_str()));
        let stats = &self.serf;
        let numbers = [
            ("members", stats.members.to_string()),
            ("failed", stats.failed.to_string()),
            ("left", stats.left.to_string()),
            ("health_score", self.health.to_string()),
            ("member_time", stats.member_time.to_string()),
            ("event_time", stats.event_time.to_string()),
            ("query_time", stats.query_time.to_string()),
            ("intent_queue", stats.intent_queue.to_string()),
            ("event_queue", stats.event_queue.to_string()),
            ("query_queue", stats.query_queue.to_string()),
            ("encrypted", self.encrypted.to_string()),
            ("coordinate_resets", stats.coordinate_resets.to_string()),
        ];

        [
            ("agent", [("name".into(), self.name.clone())].into()),
            ("event_handlers", self.event_handlers.clone()),
            ("runtime", self.runtime.iter().cloned().map(text).collect()),
            ("serf", numbers.into_iter().map(text).collect()),
            ("tags", self.tags.clone()),
        ]
    }
}
