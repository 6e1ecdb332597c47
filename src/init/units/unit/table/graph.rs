//! Topological sort of the dependency graph, with cycle detection. A node is the index of a unit.

/// Returns `0..after.len()` in an order in which each node comes after all nodes that `after` lists for it; otherwise
/// the smaller node is first. Fails with the cycles, each as a path that begins with its smallest node. Nodes out of
/// range are ignored.
pub fn order(after: &[Vec<usize>]) -> Result<Vec<usize>, Vec<Vec<usize>>> {
    let mut settled = vec![false; after.len()];
    let mut order = Vec::with_capacity(after.len());
    let mut cycles = Vec::new();

    loop {
        settle(after, &mut settled, &mut order);
        let Some(cycle) = find_cycle(after, &settled) else { break };
        for number in &cycle {
            if let Some(mark) = settled.get_mut(*number) {
                *mark = true;
            }
        }
        cycles.push(cycle);
    }

    if cycles.is_empty() {
        Ok(order)
    } else {
        cycles.sort_unstable();
        Err(cycles)
    }
}

/// Whether the node is settled. A node out of range counts as settled, so that it blocks no other.
fn is_settled(settled: &[bool], number: usize) -> bool {
    settled.get(number).copied().unwrap_or(true)
}

/// Appends to `order` the first node that waits for no other, until there is none.
fn settle(after: &[Vec<usize>], settled: &mut [bool], order: &mut Vec<usize>) {
    let mut first = 0;
    loop {
        while first < after.len() && is_settled(settled, first) {
            first += 1;
        }
        let ready = after.iter().enumerate().skip(first).find(|(number, before)| {
            !is_settled(settled, *number) && before.iter().all(|other| is_settled(settled, *other))
        });
        let Some((number, _)) = ready else { return };
        if let Some(mark) = settled.get_mut(number) {
            *mark = true;
        }
        order.push(number);
    }
}

/// Finds a cycle among the nodes that are not settled. Each of these nodes waits for another of them, so following the
/// references must lead back to a node that was visited before.
fn find_cycle(after: &[Vec<usize>], settled: &[bool]) -> Option<Vec<usize>> {
    let mut number = settled.iter().position(|settled| !settled)?;
    let mut path: Vec<usize> = Vec::new();
    loop {
        if let Some(start) = path.iter().position(|seen| *seen == number) {
            let mut cycle = path.split_off(start);
            let smallest = cycle.iter().enumerate().min_by_key(|(_, number)| **number).map_or(0, |(at, _)| at);
            cycle.rotate_left(smallest);
            return Some(cycle);
        }
        path.push(number);
        number = after.get(number)?.iter().copied().find(|other| !is_settled(settled, *other))?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_come_first_and_otherwise_the_smaller_node() {
        assert_eq!(order(&[]), Ok(vec![]));
        assert_eq!(order(&[vec![], vec![], vec![]]), Ok(vec![0, 1, 2]));
        assert_eq!(order(&[vec![2], vec![], vec![]]), Ok(vec![1, 2, 0]));
        assert_eq!(order(&[vec![1, 2], vec![3], vec![3], vec![]]), Ok(vec![3, 1, 2, 0]));
    }

    /// Each cycle is reported once, beginning with its smallest node.
    #[test]
    fn every_cycle_once() {
        assert_eq!(order(&[vec![0]]), Err(vec![vec![0]]));
        assert_eq!(order(&[vec![1], vec![0]]), Err(vec![vec![0, 1]]));
        // 0 leads into the cycle, but is not a part of it.
        assert_eq!(order(&[vec![2], vec![2], vec![3], vec![1]]), Err(vec![vec![1, 2, 3]]));
        assert_eq!(order(&[vec![1], vec![0], vec![3], vec![2]]), Err(vec![vec![0, 1], vec![2, 3]]));
    }

    #[test]
    fn a_long_chain_is_quick_and_needs_no_stack() {
        let chain: Vec<Vec<usize>> = (0..1000).map(|n| if n < 999 { vec![n + 1] } else { vec![] }).collect();
        assert_eq!(order(&chain), Ok((0..1000).rev().collect()));
        let ring: Vec<Vec<usize>> = (0..1000).map(|n| vec![(n + 1) % 1000]).collect();
        assert_eq!(order(&ring), Err(vec![(0..1000).collect()]));
    }
}
