//! Evaluates the answers of all nodes to one of Serf's key operations.

use node::rpc::codec::KeyAnswer;

/// The number of nodes if the step succeeded on all, otherwise an error that names the others.
pub(crate) fn all_done(answer: &KeyAnswer) -> base::Result<u64> {
    let done = answer.answered.saturating_sub(answer.failed);
    if done == answer.nodes { Ok(done) } else { Err(partial_failure(answer).into()) }
}

/// The error for a step that failed on some nodes: their number, and their messages.
pub(crate) fn partial_failure(answer: &KeyAnswer) -> String {
    let KeyAnswer { nodes, answered, failed, messages, .. } = answer;
    let mut why: Vec<String> = messages.iter().map(|(node, message)| format!("{node}: {message}")).collect();
    match nodes.saturating_sub(*answered) {
        0 => {}
        1 => why.push("one did not answer".to_owned()),
        silent => why.push(format!("{silent} did not answer")),
    }
    format!("{} of {nodes} nodes have done it ({})", answered.saturating_sub(*failed), why.join("; "))
}
