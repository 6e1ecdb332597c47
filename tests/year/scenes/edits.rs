//! Good and wrong edits of the settings and of k3s.

use clusteros_init::findings::Kind;

use crate::calendar::{Calendar, HOUR, Incident, MINUTE, SMALL, Shape};
use crate::owner::Edit;
use crate::world::World;

fn cluster(shape: Shape) -> World {
    World::settled(Calendar::weekly(0, shape))
}

impl World {
    fn edit(&mut self, edit: Edit) {
        self.suffer(Incident::Edit(edit));
        self.pass(HOUR);
    }

    /// The machines that are Ready with the last edit.
    fn followers(&self) -> Vec<usize> {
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
            assert_eq!((world.followers().len(), world.inbox.posts), (shape.0, 0), "{edit:?}");
        }
    }
}

#[test]
fn a_wrong_edit_stops_at_one_machine_and_a_change_of_keys_does_not_bring_it_in() {
    for edit in [Edit::WrongOption, Edit::WrongAgentOption, Edit::BrokenPatch] {
        let mut world = cluster((5, 3));
        world.edit(edit);
        world.edit(Edit::Keys);
        assert_eq!((world.victims(), world.notices(&Kind::Rollback)), (1, vec!["stopped"]), "{edit:?}");
        assert!(world.all().all(|at| world.is_ready(at)));

        world.edit(Edit::Everything);
        assert_eq!(world.followers().len(), 5, "{edit:?}");
    }
}

#[test]
fn refused_and_unconfirmed_edits_change_nothing() {
    let mut world = cluster((3, 3));
    [Edit::Typo, Edit::ClosedSsh, Edit::SkippedMinor, Edit::Unconfirmed].into_iter().for_each(|edit| world.edit(edit));
    assert_eq!((world.edits.len(), world.followers().len()), (1, 3));
}

#[test]
fn a_broken_minor_version_stays_on_one_server() {
    let mut world = cluster((4, 3));
    world.edit(Edit::BrokenMinor);
    assert_eq!((world.victims(), world.all().filter(|at| world.is_ready(*at)).count()), (1, 3));
    assert!(world.inbox.told.iter().any(|told| told.item.subject.kind == Kind::K3sBinary));
}

#[test]
fn two_servers_wait_for_the_third() {
    for edit in [Edit::Option, Edit::Patch] {
        let mut world = cluster((4, 3));
        world.cut_power(1);
        world.edit(edit);
        assert_eq!((world.followers(), world.notices(&Kind::SharedConfig)), (vec![3], vec!["blocked"; 2]));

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

    world.cut_power(if draining(&world) == Some(0) { 2 } else { 1 });
    world.pass(HOUR);
    assert_eq!(world.followers(), [0; 0]);

    world.end_outages();
    world.pass(HOUR);
    assert_eq!(world.followers().len(), 3);
}

#[test]
fn a_power_cut_of_the_server_stops_no_good_option_on_an_agent() {
    let mut world = cluster((3, 1));
    world.suffer(Incident::Edit(Edit::Option));
    world.pass_until(|world| (1..3).any(|at| world.k3s_option(at) != 0));

    world.cut_power(1);
    world.pass(30 * MINUTE);
    world.end_outages();
    world.pass(HOUR);
    assert_eq!(world.followers().len(), 3);
}

#[test]
fn a_machine_that_was_off_rolls_back_what_costs_it_its_k3s() {
    let mut world = cluster((2, 1));
    world.cut_power(2);
    world.edit(Edit::WrongAgentOption);
    world.end_outages();
    world.pass(HOUR);
    assert_eq!((world.victims(), world.is_ready(1), world.notices(&Kind::Rollback)), (1, true, vec!["stopped"]));
}
