//! Good and wrong edits of the settings and of k3s.

use clusteros_init::findings::Kind;

use crate::calendar::{Calendar, HOUR, Incident, MINUTE, Outage, SMALL, Shape};
use crate::owner::Edit;
use crate::script::Tear;
use crate::world::World;

fn cluster(shape: Shape) -> World {
    World::settled(Calendar::weekly(0, shape))
}

impl World {
    /// Makes an edit, and waits for an hour.
    fn edit(&mut self, edit: Edit) {
        self.suffer(Incident::Edit(edit));
        self.pass(HOUR);
    }

    /// Makes a wrong edit, and waits for the machine that tries it.
    fn begin_wrong_edit(&mut self, edit: Edit) -> usize {
        self.suffer(Incident::Edit(edit));
        self.pass_until(|world| world.victims() > 0);
        self.all().find(|at| self.k3s_option(*at) < 0 || self.build(*at).is_broken).expect("a victim")
    }

    /// The machines that are Ready with the last edit.
    pub(super) fn followers(&self) -> Vec<usize> {
        let values = &self.edits.last().expect("an edit").values;
        let has_it = |at: usize| self.machines[at].system().active.values == *values && self.build(at) == values.build;
        self.all().filter(|at| self.is_ready(*at) && has_it(*at)).collect()
    }
}

#[test]
fn good_edits_reach_every_machine_without_a_post() {
    for shape in SMALL {
        let mut world = cluster(shape);
        for edit in [Edit::Option, Edit::Patch, Edit::Minor, Edit::Everything] {
            world.edit(edit);
            assert_eq!(world.followers().len(), shape.0, "{edit:?}");
            assert_eq!(world.inbox.posts, 0, "{edit:?}");
        }
    }
}

#[test]
fn a_wrong_edit_stops_at_one_machine_and_a_change_of_keys_does_not_bring_it_in() {
    for edit in [Edit::WrongOption, Edit::WrongAgentOption, Edit::BrokenPatch] {
        let mut world = cluster((5, 3));
        world.edit(edit);
        world.edit(Edit::Keys);
        assert_eq!(world.victims(), 1, "{edit:?}");
        assert_eq!(world.notices(&Kind::Rollback), vec!["stopped"], "{edit:?}");
        assert!(world.all().all(|at| world.is_ready(at)));

        world.edit(Edit::Everything);
        assert_eq!(world.followers().len(), 5, "{edit:?}");
    }
}

#[test]
fn refused_and_unconfirmed_edits_change_nothing() {
    let mut world = cluster((3, 3));
    [Edit::Typo, Edit::ClosedSsh, Edit::SkippedMinor, Edit::Unconfirmed].into_iter().for_each(|edit| world.edit(edit));
    assert_eq!(world.edits.len(), 1);
    assert_eq!(world.followers().len(), 3);
}

#[test]
fn a_broken_minor_version_stays_on_one_server() {
    let mut world = cluster((4, 3));
    world.edit(Edit::BrokenMinor);
    assert_eq!(world.victims(), 1);
    assert_eq!(world.all().filter(|at| world.is_ready(*at)).count(), 3);
    let kinds: Vec<_> = world.inbox.told.iter().map(|told| &told.item.subject.kind).collect();
    assert!(kinds.contains(&&Kind::K3sBinary), "{kinds:?}");
}

#[test]
fn two_servers_wait_for_the_third() {
    for edit in [Edit::Option, Edit::Patch] {
        let mut world = cluster((4, 3));
        world.cut_power(&[0]);
        world.edit(edit);
        assert_eq!(world.followers(), vec![3]);
        assert_eq!(world.notices(&Kind::SharedConfig), vec!["blocked"; 2]);

        world.end_outages();
        world.pass(HOUR);
        assert_eq!(world.followers().len(), 4);
    }
}

#[test]
fn a_server_that_dies_during_the_drain_of_another_postpones_the_switch() {
    let mut world = cluster((3, 3));
    let draining = |world: &World| world.all().find(|at| world.machines[*at].system().binary.is_draining());
    world.suffer(Incident::Edit(Edit::Patch));
    world.pass_until(|world| draining(world).is_some());

    let other_server = if draining(&world) == Some(0) { 1 } else { 0 };
    world.cut_power(&[other_server]);
    world.pass(HOUR);
    assert_eq!(world.followers(), Vec::<usize>::new());

    world.end_outages();
    world.pass(HOUR);
    assert_eq!(world.followers().len(), 3);
}

#[test]
fn a_power_cut_of_the_server_stops_no_good_option_on_an_agent() {
    let mut world = cluster((3, 1));
    world.suffer(Incident::Edit(Edit::Option));
    world.pass_until(|world| (1..3).any(|at| world.k3s_option(at) != 0));

    world.cut_power(&[0]);
    world.pass(30 * MINUTE);
    world.end_outages();
    world.pass(HOUR);
    assert_eq!(world.followers().len(), 3);
}

#[test]
fn a_machine_that_was_off_rolls_back_an_option_that_breaks_its_k3s() {
    let mut world = cluster((2, 1));
    world.cut_power(&[1]);
    world.edit(Edit::WrongAgentOption);
    world.end_outages();
    world.pass(HOUR);
    assert_eq!(world.victims(), 1);
    assert!(world.is_ready(1));
    assert_eq!(world.notices(&Kind::Rollback), vec!["stopped"]);
}

#[test]
fn an_interrupted_trial_is_repeated_by_the_same_machine_in_spite_of_new_keys() {
    for edit in [Edit::WrongOption, Edit::BrokenPatch] {
        for has_power_cut in [false, true] {
            let mut world = cluster((3, 3));
            let first = world.begin_wrong_edit(edit);
            if has_power_cut {
                world.cut_power(&[first]);
                world.end_outages();
            }

            let editor = if has_power_cut { (first + 1) % 3 } else { first };
            world.edit_on(editor, Edit::Keys);
            world.pass(HOUR);
            assert_eq!(world.victims(), 1, "{edit:?}");
            assert_eq!(world.notices(&Kind::Rollback), vec!["stopped"], "{edit:?}");
        }
    }
}

#[test]
fn a_machine_that_dies_in_its_trial_holds_an_edit_for_the_time_of_its_lease() {
    let mut world = cluster((4, 1));
    let first = world.begin_wrong_edit(Edit::WrongAgentOption);
    world.cut_power(&[first]);
    world.pass(19 * MINUTE);
    assert_eq!(world.victims(), 1);

    world.pass(HOUR);
    world.end_outages();
    world.pass(HOUR);
    assert_eq!(world.victims(), 2);
    assert!(world.all().all(|at| world.is_ready(at)));
}

#[test]
fn a_wrong_option_stops_although_its_k3s_cannot_be_fetched() {
    let mut world = cluster((3, 3));
    world.suffer(Incident::Begins(Outage::Internet));
    world.edit(Edit::WrongOptionAndPatch);
    world.end_outages();
    world.pass(HOUR);
    assert_eq!(world.victims(), 1);
    assert_eq!(world.notices(&Kind::Rollback), vec!["stopped"]);
}

#[test]
fn good_options_stay_while_their_k3s_waits_for_a_missing_server() {
    for absence in [40 * MINUTE, 2 * HOUR] {
        let mut world = cluster((3, 3));
        let trying = |world: &World| world.all().find(|at| world.k3s_option(*at) != 0);
        world.suffer(Incident::Edit(Edit::Everything));
        world.pass_until(|world| trying(world).is_some());

        let first = trying(&world).expect("a trial");
        world.cut_power(&[(first + 1) % 3]);
        world.pass(absence);
        assert_ne!(world.k3s_option(first), 0);

        world.end_outages();
        world.pass(HOUR);
        assert_eq!(world.followers().len(), 3);
    }
}

#[test]
fn an_interrupted_agent_lets_the_servers_take_a_minor_version_first() {
    let mut world = cluster((4, 3));
    world.cut_power(&[0]);
    world.suffer(Incident::Edit(Edit::Minor));
    world.pass_until(|world| world.machines[3].system().active.values.build != world.build(3));

    world.cut_power(&[3]);
    world.pass(5 * MINUTE);
    world.end_outages();
    world.pass(4 * HOUR);
    assert_eq!(world.followers().len(), 4);
}

/// An agent writes its history when a version arrives, when the trial begins, and with the verdict.
#[test]
fn no_torn_write_loses_a_version_or_a_stop() {
    // The columns: the edit, the machines that end up with it, and the machines that fail its trial.
    for (edit, followers, victims) in [(Edit::Everything, 3, 0), (Edit::WrongAgentOption, 1, 1)] {
        for tear in (0..3).flat_map(|writes| [(Tear::PowerCut, writes), (Tear::AgentCrash, writes)]) {
            let mut world = cluster((3, 1));
            world.machines[1..].iter_mut().for_each(|machine| machine.script.tear = Some(tear));
            world.edit_on(0, edit);
            world.pass(90 * MINUTE);

            assert!(world.machines[1..].iter().any(|machine| machine.script.tear.is_none()), "{edit:?}, {tear:?}");
            assert_eq!(world.followers().len(), followers, "{edit:?}, {tear:?}");
            assert_eq!(world.victims(), victims, "{edit:?}, {tear:?}");
            assert!(world.all().all(|at| world.is_ready(at)), "{edit:?}, {tear:?}");
        }
    }
}
