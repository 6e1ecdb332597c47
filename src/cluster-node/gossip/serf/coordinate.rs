//! Network coordinates, which estimate round-trip times: Vivaldi, as in the paper by Dabek, Cox, Kaashoek and Morris,
//! with the adjustment by Lee and others and the gravity by Ledlie and others.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::Name;
use crate::wire::coordinate::DIMENSIONS;
use crate::wire::{Malformed, coordinate as wire};
use base::rng::Rng;

/// The maximum error, which is also that of a new node.
const MAX_ERROR: f64 = 1.5;
/// The influence of one sample on the error.
const ERROR_WEIGHT: f64 = 0.25;
/// The influence of one sample on the coordinate.
const MOVE_WEIGHT: f64 = 0.25;
/// Number of samples for the mean of the adjustment.
const ADJUSTMENT_WINDOW_SAMPLES: usize = 20;
/// Number of samples of one member in the median filter.
const LATENCY_FILTER_SAMPLES: usize = 3;
/// The least height, in seconds.
const MIN_HEIGHT_SECONDS: f64 = 1e-5;
/// The distance from the origin, in seconds, at which gravity pulls back by one second.
const GRAVITY_RHO: f64 = 150.0;
/// A smaller number counts as zero.
const ZERO_THRESHOLD: f64 = 1e-6;
/// A longer round trip is ignored.
const MAX_RTT: Duration = Duration::from_secs(10);

/// A network coordinate: the distance between two is the round-trip time in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Coordinate {
    /// A correction that is added to each distance.
    pub adjustment: f64,
    /// The estimated error.
    pub error: f64,
    /// The latency of the node's access link, which every path includes, in seconds.
    pub height: f64,
    pub vec: [f64; DIMENSIONS],
}

impl Default for Coordinate {
    fn default() -> Coordinate {
        Coordinate { adjustment: 0.0, error: MAX_ERROR, height: MIN_HEIGHT_SECONDS, vec: [0.0; DIMENSIONS] }
    }
}

impl From<&Coordinate> for wire::Coordinate {
    fn from(coordinate: &Coordinate) -> wire::Coordinate {
        let Coordinate { adjustment, error, height, vec } = *coordinate;
        wire::Coordinate { vec: vec.to_vec(), error, adjustment, height }
    }
}

/// Fails if the number of dimensions is different, or if a number is not finite.
impl TryFrom<&wire::Coordinate> for Coordinate {
    type Error = Malformed;

    fn try_from(payload: &wire::Coordinate) -> Result<Coordinate, Malformed> {
        let vec = payload.vec.as_slice().try_into().map_err(|_| Malformed("another number of dimensions"))?;
        let &wire::Coordinate { error, adjustment, height, .. } = payload;
        let coordinate = Coordinate { adjustment, error, height, vec };
        if coordinate.is_finite() { Ok(coordinate) } else { Err(Malformed("a number that is none")) }
    }
}

fn magnitude(vec: &[f64; DIMENSIONS]) -> f64 {
    vec.iter().map(|part| part * part).sum::<f64>().sqrt()
}

fn difference(one: &[f64; DIMENSIONS], other: &[f64; DIMENSIONS]) -> [f64; DIMENSIONS] {
    let mut vec = *one;
    vec.iter_mut().zip(other).for_each(|(part, other)| *part -= other);
    vec
}

impl Coordinate {
    pub fn is_finite(&self) -> bool {
        [self.adjustment, self.error, self.height].iter().chain(&self.vec).all(|number| number.is_finite())
    }

    /// The round-trip time in seconds, without the adjustments.
    fn raw_distance(&self, other: &Coordinate) -> f64 {
        magnitude(&difference(&self.vec, &other.vec)) + self.height + other.height
    }

    /// The estimated round-trip time to `other`, in seconds.
    pub fn distance(&self, other: &Coordinate) -> f64 {
        let raw = self.raw_distance(other);
        let adjusted = raw + self.adjustment + other.adjustment;
        if adjusted > 0.0 { adjusted } else { raw }
    }

    /// The estimated round-trip time to `other` in microseconds; `None` if it is not a valid duration.
    pub fn round_trip(&self, other: &Coordinate) -> Option<u64> {
        let round_trip = Duration::try_from_secs_f64(self.distance(other)).ok()?;
        u64::try_from(round_trip.as_micros()).ok()
    }

    /// Returns this coordinate, moved away from `other` by `force` seconds; towards it if `force` is negative.
    fn apply_force(&self, force: f64, other: &Coordinate, rng: &mut dyn Rng) -> Coordinate {
        let mut unit = difference(&self.vec, &other.vec);
        let apart = magnitude(&unit);
        if apart <= ZERO_THRESHOLD {
            // The two positions coincide, so the direction is random.
            unit.iter_mut().for_each(|part| *part = rng.fraction() - 0.5);
        }

        let length = magnitude(&unit);
        if length > ZERO_THRESHOLD {
            unit.iter_mut().for_each(|part| *part /= length);
        } else {
            unit = [1.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0];
        }

        let mut moved = *self;
        moved.vec.iter_mut().zip(unit).for_each(|(part, unit)| *part += unit * force);
        if apart > ZERO_THRESHOLD {
            let height = (moved.height + other.height) * force / apart + moved.height;
            moved.height = height.max(MIN_HEIGHT_SECONDS);
        }
        moved
    }
}

/// This node's coordinate, which each measured round trip corrects.
#[derive(Debug, Default)]
pub struct Vivaldi {
    coordinate: Coordinate,
    /// The last errors of the estimate, in seconds.
    window: VecDeque<f64>,
    /// The last round trips to each member, in seconds.
    rtts: BTreeMap<Name, VecDeque<f64>>,
    resets: u64,
}

impl Vivaldi {
    pub fn coordinate(&self) -> &Coordinate {
        &self.coordinate
    }

    /// How often the coordinate was reset because it was no longer finite.
    pub fn resets(&self) -> u64 {
        self.resets
    }

    /// Updates the coordinate from a round trip to `node`, whose coordinate is `other`. False if the sample was
    /// ignored.
    pub fn learn(&mut self, node: &Name, other: &Coordinate, rtt: Duration, rng: &mut dyn Rng) -> bool {
        if !other.is_finite() || rtt > MAX_RTT {
            return false;
        }
        let rtt = self.median(node, rtt.as_secs_f64());
        self.move_by(other, rtt.max(ZERO_THRESHOLD), rng);
        self.adjust(other, rtt);
        self.apply_gravity(rng);
        if !self.coordinate.is_finite() {
            self.resets += 1;
            self.coordinate = Coordinate::default();
        }
        true
    }

    /// Number of members with remembered round trips.
    #[cfg(test)]
    pub fn known(&self) -> usize {
        self.rtts.len()
    }

    /// Forgets the round trips to a member.
    pub fn forget(&mut self, node: &Name) {
        self.rtts.remove(node);
    }

    /// Stores a round trip to `node`, and returns the median of the last [`LATENCY_FILTER_SAMPLES`] ones.
    fn median(&mut self, node: &Name, rtt: f64) -> f64 {
        let rtts = self.rtts.entry(node.clone()).or_default();
        rtts.push_back(rtt);
        if rtts.len() > LATENCY_FILTER_SAMPLES {
            rtts.pop_front();
        }
        let mut sorted: Vec<f64> = rtts.iter().copied().collect();
        sorted.sort_unstable_by(f64::total_cmp);
        sorted.get(sorted.len() / 2).copied().unwrap_or(rtt)
    }

    /// Moves the coordinate so that the estimate comes closer to the measured round trip, and updates the error.
    fn move_by(&mut self, other: &Coordinate, rtt: f64, rng: &mut dyn Rng) {
        let distance = self.coordinate.distance(other);
        let relative_error = (distance - rtt).abs() / rtt;
        // The sample counts for more, the less certain this node's coordinate is compared with the other node's.
        let weight = self.coordinate.error / (self.coordinate.error + other.error).max(ZERO_THRESHOLD);
        let error = ERROR_WEIGHT * weight * relative_error + self.coordinate.error * (1.0 - ERROR_WEIGHT * weight);
        self.coordinate.error = error.min(MAX_ERROR);
        self.coordinate = self.coordinate.apply_force(MOVE_WEIGHT * weight * (rtt - distance), other, rng);
    }

    /// Sets the adjustment to half the mean difference between the measured round trips and the raw distances.
    fn adjust(&mut self, other: &Coordinate, rtt: f64) {
        self.window.push_back(rtt - self.coordinate.raw_distance(other));
        if self.window.len() > ADJUSTMENT_WINDOW_SAMPLES {
            self.window.pop_front();
        }
        self.coordinate.adjustment = self.window.iter().sum::<f64>() / (2 * ADJUSTMENT_WINDOW_SAMPLES) as f64;
    }

    /// Pulls the coordinate a little towards the origin. Every node does so, which keeps the whole cluster from
    /// drifting away.
    fn apply_gravity(&mut self, rng: &mut dyn Rng) {
        let origin = Coordinate::default();
        let force = -(self.coordinate.distance(&origin) / GRAVITY_RHO).powi(2);
        self.coordinate = self.coordinate.apply_force(force, &origin, rng);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Coordinate, DIMENSIONS, Vivaldi};
    use crate::Name;
    use base::rng::{Rng, SplitMix64};

    #[test]
    fn a_new_coordinate_is_the_origin() {
        let start = Coordinate::default();
        assert_eq!(start.error, 1.5);
        assert_eq!(start.height, 1e-5);
        assert_eq!(start.adjustment, 0.0);
        assert_eq!(start.vec, [0.0; DIMENSIONS]);
        let deviation = (start.distance(&start) - 2e-5).abs();
        assert!(deviation < 1e-12, "{deviation}");
    }

    #[test]
    fn an_adjustment_that_makes_a_distance_negative_is_ignored() {
        let mut one = Coordinate::default();
        let mut other = Coordinate::default();
        one.vec[0] = 0.1;
        one.adjustment = 0.01;
        let deviation = (one.distance(&other) - 0.110_02).abs();
        assert!(deviation < 1e-9, "{deviation}");
        other.adjustment = -1.0;
        let deviation = (one.distance(&other) - 0.100_02).abs();
        assert!(deviation < 1e-9, "{deviation}");
    }

    #[test]
    fn an_invalid_coordinate_or_round_trip_is_refused() {
        let mut vivaldi = Vivaldi::default();
        let mut rng = SplitMix64(1);
        let node = Name::from("a");
        let mut other = Coordinate::default();

        assert!(!vivaldi.learn(&node, &other, Duration::from_millis(10_001), &mut rng));
        assert!(vivaldi.learn(&node, &other, Duration::from_secs(10), &mut rng));
        assert!(vivaldi.learn(&node, &other, Duration::ZERO, &mut rng));

        let before = *vivaldi.coordinate();
        other.vec[3] = f64::NAN;
        assert!(!vivaldi.learn(&node, &other, Duration::from_millis(1), &mut rng));
        assert_eq!(*vivaldi.coordinate(), before);
    }

    #[test]
    fn one_slow_round_trip_of_three_has_no_effect() {
        let mut vivaldi = Vivaldi::default();
        let node = Name::from("a");
        assert_eq!([0.2, 0.9, 0.3].map(|rtt| vivaldi.median(&node, rtt)), [0.2, 0.9, 0.3]);
        assert_eq!([0.1, 0.4].map(|rtt| vivaldi.median(&node, rtt)), [0.3, 0.3]);
    }

    #[test]
    fn an_invalid_coordinate_is_reset() {
        let mut vivaldi = Vivaldi::default();
        let mut rng = SplitMix64(1);
        let far = Coordinate { height: 1e308, vec: [1e308; DIMENSIONS], ..Coordinate::default() };
        assert!(vivaldi.learn(&"a".into(), &far, Duration::from_millis(1), &mut rng));
        assert_eq!(vivaldi.resets(), 1);
        assert_eq!(*vivaldi.coordinate(), Coordinate::default());
    }

    /// Nodes on a grid with 10 ms between neighbours, as in the tests of the paper.
    #[test]
    fn coordinates_converge_to_a_grid() {
        let mut rng = SplitMix64(7);
        let side = 5;
        let count = side * side;
        let true_rtt = |one: usize, other: usize| {
            let x = (one % side).abs_diff(other % side) as f64;
            let y = (one / side).abs_diff(other / side) as f64;
            0.01 * (x * x + y * y).sqrt()
        };

        let mut nodes: Vec<Vivaldi> = (0..count).map(|_| Vivaldi::default()).collect();
        for _ in 0..1000 {
            for one in 0..count {
                let other = rng.below(count);
                if other == one {
                    continue;
                }
                let coordinate = *nodes[other].coordinate();
                let rtt = Duration::from_secs_f64(true_rtt(one, other));
                nodes[one].learn(&Name::from(other.to_string().as_str()), &coordinate, rtt, &mut rng);
            }
        }

        let pairs = (0..count).flat_map(|one| (0..one).map(move |other| (one, other)));
        let errors = pairs.map(|(one, other)| {
            let found = nodes[one].coordinate().distance(nodes[other].coordinate());
            (found - true_rtt(one, other)).abs() / true_rtt(one, other)
        });
        let errors: Vec<f64> = errors.collect();
        let mean = errors.iter().sum::<f64>() / errors.len() as f64;
        assert!(mean < 0.02, "{mean}");
    }
}
