//! Runs the drain against a simulated cluster: fixed cases, and seeded ones with slow pods, PodDisruptionBudgets, an
//! API that fails, and interruptions.

use std::time::Duration;

use serde_json::{Value, from_value, json};

use super::outcome::{Fate, Obstacle, Outcome};
use super::{Action, Drain, Event, Method, Purpose, Removal, View};
use crate::api;
use base::rng::{Rng, SplitMix64};

/// The drained node is number 0.
const NAMES: [&str; 3] = ["a", "b", "c"];
const BUDGET_REFUSAL: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

/// The kind of a workload, which decides whether its pods can move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    Stateful,
    Bare,
    Daemon,
    HostPath,
    LocalClaim,
    SharedClaim,
    Pinned,
    /// The scheduler finds no node, for a reason that the drain cannot predict.
    Unplaceable,
}

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    /// Off, and still Ready in Kubernetes.
    JustOff,
    NotReady,
    Cordoned,
}

/// A workload. Times are in seconds.
#[derive(Clone, Copy, Debug)]
struct App {
    kind: Kind,
    min_available: usize,
    start_time: u64,
    stop_time: u64,
}

#[derive(Debug)]
struct Pod {
    app: usize,
    node: Option<usize>,
    ready_at: u64,
    gone_at: Option<u64>,
}

#[derive(Debug, Default)]
struct World {
    now: u64,
    nodes: Vec<State>,
    apps: Vec<App>,
    /// The index is a pod's uid.
    pods: Vec<Pod>,
    /// When the API fails. A write in the first second of the outage is performed, but its answer is lost.
    outage: std::ops::Range<u64>,
    hides_other_pods: bool,
    /// The grace period of all pods.
    grace_secs: u64,
    /// The time to which grace periods may prolong a drain.
    limit_secs: u64,
    /// Whether the containers of a terminating pod have exited already.
    has_finalizers: bool,
    /// The number of pods that were deleted in place of an eviction.
    deletions: usize,
    /// The apps that had no serving pod after a removal.
    interrupted: Vec<usize>,
}

fn app(kind: Kind) -> App {
    App { kind, min_available: 0, start_time: 3, stop_time: 2 }
}

impl World {
    /// Creates the drained node and the `others`. `apps` has each workload with the node numbers of its pods.
    fn new(others: &[State], apps: &[(App, &[usize])]) -> World {
        let mut world =
            World { nodes: [&[State::Up], others].concat(), grace_secs: 3600, limit_secs: 718, ..World::default() };
        for (number, (app, nodes)) in apps.iter().enumerate() {
            world.apps.push(*app);
            world.pods.extend(nodes.iter().map(|node| Pod {
                app: number,
                node: Some(*node),
                ready_at: 0,
                gone_at: None,
            }));
        }
        world
    }

    fn serving(&self, app: usize) -> usize {
        let serves = |pod: &&Pod| pod.node.is_some() && pod.gone_at.is_none() && pod.ready_at <= self.now;
        self.pods.iter().filter(|pod| pod.app == app).filter(serves).count()
    }

    fn view(&self) -> View {
        let ready = |is: bool| json!([{"type": "Ready", "status": if is { "True" } else { "False" }}]);
        let to_api_node = |(state, name): (&State, &str)| {
            let status = json!({
                "conditions": ready(*state != State::NotReady),
                "addresses": [{"address": name}],
                "allocatable": {"pods": "110"},
            });
            let spec = json!({"unschedulable": *state == State::Cordoned});
            from_value(json!({"metadata": {"name": name, "labels": {"host": name}}, "spec": spec, "status": status}))
        };

        let to_api_pod = |(uid, pod): (usize, &Pod)| {
            let kind = self.apps[pod.app].kind;
            let mut spec = match kind {
                Kind::HostPath => json!({
                    "volumes": [{"name": "v", "hostPath": {"path": "/data"}}],
                    "containers": [{"volumeMounts": [{"name": "v"}]}],
                }),
                Kind::LocalClaim => json!({"volumes": [{"persistentVolumeClaim": {"claimName": "local"}}]}),
                Kind::SharedClaim => {
                    json!({"volumes": [{"persistentVolumeClaim": {"claimName": "nfs"}}, {"emptyDir": {}}]})
                }
                Kind::Pinned => json!({"nodeSelector": {"host": "a"}}),
                _ => json!({}),
            };
            spec["nodeName"] = pod.node.map_or("", |node| NAMES[node]).into();
            spec["terminationGracePeriodSeconds"] = self.grace_secs.into();

            let owner = match kind {
                Kind::Daemon => "DaemonSet",
                Kind::Stateful => "StatefulSet",
                _ => "ReplicaSet",
            };
            let metadata = json!({
                "namespace": pod.app.to_string(), "name": uid.to_string(), "uid": uid.to_string(),
                "deletionTimestamp": pod.gone_at.map(|_| "2026-01-01T00:00:00Z"),
                "ownerReferences": [{"kind": owner, "uid": pod.app.to_string(), "controller": kind != Kind::Bare}],
            });

            let state = if self.has_finalizers && pod.gone_at.is_some() { "terminated" } else { "running" };
            let status = json!({
                "conditions": ready(pod.node.is_some() && pod.ready_at <= self.now),
                "containerStatuses": [{"state": {state: {}}}],
            });
            from_value(json!({"metadata": metadata, "spec": spec, "status": status}))
        };

        let is_listed = |(_, pod): &(usize, &Pod)| {
            pod.gone_at.is_none_or(|at| at > self.now) && (pod.node == Some(0) || !self.hides_other_pods)
        };
        let nodes = || self.nodes.iter().zip(NAMES);
        View {
            nodes: nodes().map(to_api_node).map(Result::unwrap).collect(),
            pods: self.pods.iter().enumerate().filter(is_listed).map(to_api_pod).map(Result::unwrap).collect(),
            has_all_pods: !self.hides_other_pods,
            away: nodes().filter(|(state, _)| **state == State::JustOff).map(|(_, name)| name.to_owned()).collect(),
        }
    }

    /// Removes a pod, and lets its controller and the scheduler replace it.
    fn remove(&mut self, removal: &Removal, purpose: Purpose) -> Result<(), api::Error> {
        let uid: usize = removal.uid.parse().unwrap();
        let number = self.pods[uid].app;
        let now = self.now;
        let app = self.apps[number];
        assert_eq!(self.pods[uid].node, Some(0), "{removal:?} in {self:?}");
        assert!(self.pods[uid].gone_at.is_none(), "{removal:?} in {self:?}");
        assert_eq!(self.nodes[0], State::Cordoned);

        if removal.method != Method::Delete && app.min_available > 0 && self.serving(number) <= app.min_available {
            return Err(api::Error::Status(api::Status::Other, BUDGET_REFUSAL.to_owned()));
        }
        if removal.method == Method::DryRun {
            return Ok(());
        }

        assert!(![Kind::Bare, Kind::Daemon, Kind::HostPath].contains(&app.kind), "{removal:?} in {self:?}");
        let target = self.nodes.iter().position(|state| *state == State::Up);
        assert!(target.is_some(), "no node can take {removal:?} in {self:?}");

        if removal.method == Method::Delete {
            self.deletions += 1;
        }
        let stop_time = match removal.grace_period {
            Some(grace_period) => app.stop_time.min(grace_period.as_secs()),
            None => app.stop_time,
        };
        self.pods[uid].gone_at = Some(now + stop_time);
        let node = if matches!(app.kind, Kind::Plain | Kind::Stateful | Kind::SharedClaim) { target } else { None };
        self.pods.push(Pod { app: number, node, ready_at: now + app.start_time, gone_at: None });

        if self.serving(number) == 0 {
            // Only the removal of the node may end the last pod of an app that cannot move.
            let can_move = ![Kind::LocalClaim, Kind::Pinned].contains(&app.kind);
            assert!(can_move || purpose == Purpose::Removal, "{removal:?} in {self:?}");
            self.interrupted.push(number);
        }
        Ok(())
    }

    /// Performs a write through the API, which fails during the outage.
    fn write(&mut self, write: impl FnOnce(&mut World) -> Result<(), api::Error>) -> Result<(), api::Error> {
        let is_performed = !self.outage.contains(&self.now) || self.now == self.outage.start;
        let result = if is_performed { write(self) } else { Ok(()) };
        self.answer(())?;
        result
    }

    fn answer<T>(&self, value: T) -> Result<T, api::Error> {
        if self.outage.contains(&self.now) {
            Err(api::Error::NoConnection("connection refused".to_owned()))
        } else {
            Ok(value)
        }
    }

    /// Runs a drain. Returns `None` if it is interrupted after `steps` actions.
    fn drain_for(&mut self, purpose: Purpose, within: u64, steps: usize) -> Option<Outcome> {
        let started = self.now;
        let limit = self.limit_secs.max(within);
        let (mut drain, mut action) =
            Drain::start("a", purpose, Duration::from_secs(within), Duration::from_secs(limit));

        for _ in 0..steps {
            let event = match action {
                Action::Observe(pause) => {
                    self.now += pause.as_secs();
                    Event::Observed(self.answer(self.view()))
                }
                Action::Cordon(_) => Event::Cordoned(self.write(|world| {
                    world.nodes[0] = State::Cordoned;
                    Ok(())
                })),
                Action::ReadVolumes(claims) => {
                    let term = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": ["a"]}]});
                    let local = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
                    let volume = |name: &str| -> Value { if name == "local" { local.clone() } else { json!({}) } };
                    let read = |name: &str| self.answer(from_value(volume(name)).unwrap());
                    Event::VolumesRead(claims.into_iter().map(|claim| (claim.clone(), read(&claim.name))).collect())
                }
                Action::Remove(_, removals) => {
                    self.now += 1;
                    let remove =
                        |removal: Removal| (removal.clone(), self.write(|world| world.remove(&removal, purpose)));
                    Event::Removed(removals.into_iter().map(remove).collect())
                }
                Action::Finish(outcome) => return Some(outcome),
            };

            assert!(self.now - started <= limit, "too late in {self:?}");
            action = drain.handle(Duration::from_secs(self.now - started), event);
        }
        None
    }

    /// Runs a whole drain that has 43 s.
    fn drain(&mut self, purpose: Purpose) -> Outcome {
        self.drain_for(purpose, 43, 5000).expect("an end")
    }
}

fn fates(outcome: &Outcome) -> Vec<Fate> {
    outcome.pods.iter().map(|(_, fate)| fate.clone()).collect()
}

#[test]
fn each_pod_is_named_with_its_fate() {
    let kinds = [
        Kind::Plain,
        Kind::Bare,
        Kind::Daemon,
        Kind::HostPath,
        Kind::LocalClaim,
        Kind::SharedClaim,
        Kind::Pinned,
        Kind::Unplaceable,
    ];

    let outcome = World::new(&[State::Up], &kinds.map(|kind| (app(kind), &[0][..]))).drain(Purpose::Maintenance);
    assert_eq!(
        outcome.text("a"),
        "unable to move all pods of a to other nodes: \
         left here (no other node fits their selectors, tolerations, ports and requests): 6/6; \
         left here (no controller): 1/1; left here (local volume local): 4/4; left here (local volume /data): 3/3; \
         evicted, and waiting for a node: 7/7; moved: 0/0, 5/5; lost their emptyDir or ephemeral volumes: 5/5"
    );
    assert!(outcome.allows_reboot(), "{outcome:?}");
    assert!(!outcome.is_complete(), "{outcome:?}");
}

#[test]
fn before_a_stop_the_drain_waits_for_a_pod_in_its_grace_period() {
    // `stop_time` is how long the pod takes to stop, and `end` the second at which it is gone.
    for (purpose, kind, min_available, stop_time, end) in [
        (Purpose::Shutdown, Kind::Stateful, 0, 50, 51),
        (Purpose::Shutdown, Kind::Plain, 0, 500, 501),
        (Purpose::Upgrade, Kind::Plain, 0, 500, 501),
        // The budget delays the start of the grace period.
        (Purpose::Shutdown, Kind::Stateful, 1, 590, 625),
        // kubelet kills it after ten minutes.
        (Purpose::Shutdown, Kind::Stateful, 0, 3000, 601),
    ] {
        let mut world = World::new(&[State::Up], &[(App { min_available, stop_time, ..app(kind) }, &[0])]);
        let outcome = world.drain(purpose);

        assert_eq!(outcome.text("a").split("; deleted").next(), Some("drained a; moved: 0/0"), "{world:?}");
        assert_eq!(world.pods[0].gone_at, Some(end), "{world:?}");
        assert!((end..end + 5).contains(&world.now), "{world:?}");
    }
}

#[test]
fn only_a_running_pod_in_its_grace_period_prolongs_a_drain() {
    // The second at which the drain ends. 42 is the last round within its 43 s.
    let end = |purpose, app: App, change: fn(&mut World)| {
        let mut world = World::new(&[State::Up], &[(app, &[0])]);
        change(&mut world);
        world.drain(purpose);
        world.now
    };
    let slow = App { stop_time: 500, ..app(Kind::Plain) };

    assert_eq!(end(Purpose::Shutdown, app(Kind::Stateful), |_| ()), 4);
    assert_eq!(end(Purpose::Shutdown, App { min_available: 1, start_time: 999, ..app(Kind::Plain) }, |_| ()), 42);
    assert_eq!(end(Purpose::Maintenance, slow, |_| ()), 42);
    assert_eq!(end(Purpose::Shutdown, slow, |world| world.has_finalizers = true), 42);
    // The pod outlasts its grace period, because kubelet hangs.
    assert_eq!(end(Purpose::Shutdown, slow, |world| world.grace_secs = 20), 42);
    assert_eq!(end(Purpose::Shutdown, slow, |world| world.limit_secs = 100), 99);
}

#[test]
fn the_drain_of_a_cancelled_removal_does_not_cordon_again() {
    let mut world = World::new(&[State::Up], &[(app(Kind::Plain), &[0])]);
    let (mut drain, _) = Drain::start("a", Purpose::Removal, Duration::from_secs(45), Duration::ZERO);

    let actions = [State::Up, State::Cordoned, State::Up].map(|state| {
        world.nodes[0] = state;
        drain.handle(Duration::ZERO, Event::Observed(Ok(world.view())))
    });

    assert!(
        matches!(&actions, [Action::Cordon(_), Action::Remove(..), Action::Finish(it)] if !it.allows_reboot()),
        "{actions:?}"
    );
}

#[test]
fn no_pod_is_evicted_without_another_node() {
    for state in [State::JustOff, State::NotReady, State::Cordoned] {
        let outcome = World::new(&[state], &[(app(Kind::Plain), &[0, 1])]).drain(Purpose::Shutdown);
        assert_eq!(fates(&outcome), [Fate::Stays(Obstacle::NoOtherNode)]);
    }

    let mut alone = World::new(&[], &[(app(Kind::Plain), &[0])]);
    assert!(alone.drain(Purpose::Upgrade).is_alone);
    assert_eq!(alone.nodes, [State::Up]);
}

#[test]
fn replicas_move_one_after_another_also_without_a_budget() {
    let mut world = World::new(&[State::Up], &[(app(Kind::Plain), &[0, 0])]);
    let outcome = world.drain(Purpose::Shutdown);
    assert_eq!(outcome.text("a"), "drained a; moved: 0/0, 0/1");
    assert_eq!(world.serving(0), 2);
    assert_eq!(world.interrupted.len(), 0);
}

#[test]
fn a_replica_that_cannot_move_is_evicted_if_a_sibling_serves() {
    let outcome = World::new(&[State::Up], &[(app(Kind::LocalClaim), &[0, 1])]).drain(Purpose::Shutdown);
    assert_eq!(fates(&outcome), [Fate::Waiting]);
}

#[test]
fn the_deadline_does_not_hide_the_refusal_of_a_budget() {
    let mut world = World::new(&[State::Up], &[(App { min_available: 1, ..app(Kind::Plain) }, &[0])]);
    world.outage = 43..44;
    let text = world.drain(Purpose::Removal).text("a");
    assert_eq!(world.now, 43, "{text}");
    assert!(text.contains(BUDGET_REFUSAL), "{text}");
}

#[test]
fn a_removal_names_the_host_paths_that_pods_write() {
    let view = World::new(&[], &[(app(Kind::HostPath), &[0]), (app(Kind::SharedClaim), &[0])]).view();
    let lost = super::retirement::lost_volumes(&[], &[&view.nodes[0]], &[], &view.pods);
    assert_eq!(
        Vec::from_iter(lost.iter().map(|it| (&*it.name, it.path.as_deref()))),
        [("hostPath of 0/0", Some("/data"))]
    );
}

#[test]
fn a_removal_also_ends_a_pod_that_cannot_move() {
    let world = |min_available| World::new(&[State::Up], &[(App { min_available, ..app(Kind::LocalClaim) }, &[0])]);
    assert_eq!(fates(&world(0).drain(Purpose::Removal)), [Fate::Waiting]);
    assert!(!world(1).drain(Purpose::Removal).allows_reboot());
}

#[test]
fn only_a_shutdown_overrides_a_budget() {
    let world = |kind| World::new(&[State::Up], &[(App { min_available: 1, ..app(kind) }, &[0])]);
    let blocked = [Fate::Blocked(BUDGET_REFUSAL.to_owned())];
    assert_eq!(fates(&world(Kind::Plain).drain(Purpose::Maintenance)), blocked);

    // The reboot would also end a pod that cannot move.
    for kind in [Kind::Plain, Kind::LocalClaim] {
        let outcome = world(kind).drain(Purpose::Upgrade);
        assert_eq!(fates(&outcome), blocked);
        assert!(!outcome.allows_reboot(), "{outcome:?}");
    }

    let outcome = world(Kind::Plain).drain(Purpose::Shutdown);
    assert_eq!(outcome.text("a"), "drained a; moved: 0/0; deleted, because their eviction was refused to the end: 0/0");
}

#[test]
fn a_shutdown_does_not_wait_for_an_api_that_is_gone() {
    let mut world = World { outage: 0..u64::MAX, ..World::new(&[State::Up], &[(app(Kind::Plain), &[0])]) };
    let outcome = world.drain(Purpose::Shutdown);
    assert_eq!(outcome.error.as_deref(), Some("connection refused"));
    assert_eq!(world.now, 2);
}

fn random_world(rng: &mut SplitMix64) -> World {
    let states = [State::Up, State::Up, State::Up, State::JustOff, State::NotReady, State::Cordoned];
    let kinds = [
        Kind::Plain,
        Kind::Plain,
        Kind::Bare,
        Kind::Daemon,
        Kind::HostPath,
        Kind::LocalClaim,
        Kind::SharedClaim,
        Kind::Pinned,
        Kind::Unplaceable,
    ];

    let others: Vec<State> = (0..=rng.below(2)).map(|_| states[rng.below(states.len())]).collect();
    let mut world = World::new(&others, &[]);
    for number in 0..=rng.below(4) {
        let times = [1, 3, 15, 100];
        let start_time = times[rng.below(times.len())];
        let stop_time = times[rng.below(times.len())];
        world.apps.push(App {
            kind: kinds[rng.below(kinds.len())],
            min_available: rng.below(3),
            start_time,
            stop_time,
        });
        for _ in 0..=rng.below(3) {
            // At least half of the pods are on node 0, which is drained.
            let node = Some(rng.below(2) * rng.below(others.len() + 1));
            world.pods.push(Pod { app: number, node, ready_at: 0, gone_at: None });
        }
    }

    let from = rng.next() % 8;
    world.outage = from..from + [0, 0, 1, 10, 1000][rng.below(5)];
    world.hides_other_pods = rng.below(8) == 0;
    world.limit_secs = [0, 70][rng.below(2)];
    world
}

#[test]
fn random_drains_keep_their_promises() {
    let mut moved = 0;
    let mut failed = 0;
    for seed in 0..400 {
        let rng = &mut SplitMix64(seed);
        let mut world = random_world(rng);
        let purpose = [Purpose::Shutdown, Purpose::Maintenance, Purpose::Upgrade][rng.below(3)];
        let within = [3, 43, 43, 60][rng.below(4)];

        // The first drain is interrupted, unless it is done by then.
        let first = world.drain_for(purpose, within, rng.below(2) * rng.below(8));
        let outcome = first.or_else(|| world.drain_for(purpose, within, 5000));
        let outcome = outcome.unwrap_or_else(|| panic!("seed {seed}: no end"));

        let context = format!("seed {seed}: {outcome:?} in {world:?}");
        assert!(world.deletions == 0 || purpose == Purpose::Shutdown, "{context}");
        for number in 0..world.apps.len() {
            let is_moved =
                |(name, fate): &&(String, Fate)| name.starts_with(&format!("{number}/")) && *fate == Fate::Moved;
            // No more pods are reported as moved than replacements have become ready.
            let runs = |pod: &&Pod| pod.app == number && pod.node.is_some() && (1..=world.now).contains(&pod.ready_at);
            assert!(
                outcome.pods.iter().filter(is_moved).count() <= world.pods.iter().filter(runs).count(),
                "{context}"
            );
        }

        let is_here =
            |pod: &Pod| pod.node == Some(0) && pod.gone_at.is_none() && world.apps[pod.app].kind != Kind::Daemon;
        for (uid, pod) in world.pods.iter().enumerate().filter(|(_, pod)| is_here(pod) && outcome.error.is_none()) {
            let fate = outcome.pods.iter().find(|(name, _)| *name == format!("{}/{uid}", pod.app));
            assert!(matches!(fate, Some((_, Fate::Stays(_) | Fate::Blocked(_)))), "{context}");
            // With time, a working API and another node, only a budget keeps a plain pod here.
            let App { kind, min_available, .. } = world.apps[pod.app];
            let is_easy = within > 3 && world.outage.is_empty() && world.nodes.contains(&State::Up);
            if is_easy && kind == Kind::Plain {
                assert!(min_available > 0, "{context}");
            }
        }

        if fates(&outcome).contains(&Fate::Moved) {
            moved += 1;
        }
        if outcome.error.is_some() {
            failed += 1;
        }
    }

    // The seeds cover both outcomes often enough.
    assert!(moved > 20, "{moved}");
    assert!(failed > 20, "{failed}");
}
