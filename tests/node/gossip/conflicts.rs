//! Tests name conflicts: of two agents with the same name, the later one exits.

use serde_json::json;

use crate::cluster::{Agent, Program, cluster, no_serf};
use kit::need;
use kit::{EVENTUALLY, directory, wait_until};

#[test]
fn the_later_of_two_agents_with_one_name_exits() {
    need!(no_serf());
    use Program::{Ours, Serf};

    let dir = directory("conflict");
    let agents = cluster(&dir, &[Ours, Serf, Ours], |_| {});

    for newcomer in [Serf, Ours] {
        let mut late = Agent::prepare(&dir, newcomer, &agents[0].name, |configuration| {
            configuration["retry_join"] = json!([agents[1].gossip]);
        });

        late.restart();
        late.wait_for_exit();
        assert!(late.log().contains("minority in name conflict resolution, quitting"), "{}", late.log());
        for agent in &agents {
            agents.iter().for_each(|other| agent.wait_for_status(&other.name, "alive"));
        }
    }
}

/// Tags: only-gossipd
#[test]
fn a_crashed_member_may_return_at_another_address() {
    kit::need!(std::env::var_os("UNDER_TEST").map(|_| "`serf agent` never accepts the new address"));

    let dir = directory("elsewhere");
    let mut agents = cluster(&dir, &[Program::Ours; 3], |_| {});
    let mut gone = agents.remove(0);

    gone.kill();
    let mut back = Agent::prepare(&dir, Program::Ours, &gone.name, |configuration| {
        configuration["retry_join"] = json!([agents[0].gossip]);
        configuration["tags"] = json!({ "elsewhere": "yes" });
    });
    back.restart();

    // Until the other agents have declared the old member failed, the new agent exits and has to be restarted.
    wait_until("it is let in", EVENTUALLY, || {
        if back.has_ended() {
            back.restart();
        }
        agents.iter().all(|agent| agent.tags(&gone.name).contains_key("elsewhere"))
    });
    agents.iter().for_each(|agent| back.wait_for_status(&agent.name, "alive"));
}
