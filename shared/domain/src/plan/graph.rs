//! The dependency graph of a plan's steps.
//!
//! The algorithms are iterative, so a chain of 10,000 steps cannot overflow the stack.

use std::collections::{BTreeMap, BTreeSet};

use super::StepPlan;
use crate::ids::StepId;

/// Returns the direct dependents of each step, in plan order. Every step has an entry, as does
/// every dependency that is not among `steps`.
pub fn dependents(steps: &[StepPlan]) -> BTreeMap<StepId, Vec<StepId>> {
    let mut map: BTreeMap<StepId, Vec<StepId>> =
        steps.iter().map(|step| (step.id.clone(), Vec::new())).collect();
    for step in steps {
        for need in &step.needs {
            map.entry(need.clone()).or_default().push(step.id.clone());
        }
    }
    map
}

/// Returns the transitive dependencies of `id`, excluding `id` itself.
pub fn upstream(steps: &[StepPlan], id: &StepId) -> BTreeSet<StepId> {
    let net = StepGraph::of(steps.iter());
    let Some(start) = steps.iter().position(|step| step.id == *id) else {
        return BTreeSet::new();
    };
    let reached = walk(&net.needs, start);
    let ids = steps.iter().enumerate().filter(|(index, _)| reached[*index]);
    ids.map(|(_, step)| step.id.clone()).collect()
}

/// Returns the steps on all paths from `from` to `to`, inclusive, in plan order. These run again
/// when a failure of `to` redoes `from`. Empty if `from` is not upstream of `to`.
pub fn between(steps: &[StepPlan], from: &StepId, to: &StepId) -> Vec<StepId> {
    let net = StepGraph::of(steps.iter());
    let place = |id: &StepId| steps.iter().position(|step| step.id == *id);
    let (Some(first), Some(last)) = (place(from), place(to)) else {
        return Vec::new();
    };
    let above = walk(&net.needs, last);
    if !above[first] {
        return Vec::new();
    }
    let below = walk(&net.dependents(), first);
    let within = |index: usize| {
        let inner = above[index] && below[index];
        inner || index == first || index == last
    };
    let ids = steps.iter().enumerate().filter(|(index, _)| within(*index));
    ids.map(|(_, step)| step.id.clone()).collect()
}

/// Returns, for each step in plan order, whether no step upstream of it has an `if`.
pub fn unconditional(steps: &[StepPlan]) -> Vec<bool> {
    let conditional = steps.iter().enumerate().filter(|(_, step)| step.condition.is_some());
    let conditional = conditional.map(|(index, _)| index).collect();
    let behind = walk_from(&StepGraph::of(steps.iter()).dependents(), conditional);
    behind.into_iter().map(|behind| !behind).collect()
}

/// Marks the nodes reachable from `start`. `start` itself is marked only if it is on a cycle.
fn walk(edges: &[Vec<usize>], start: usize) -> Vec<bool> {
    walk_from(edges, vec![start])
}

fn walk_from(edges: &[Vec<usize>], mut open: Vec<usize>) -> Vec<bool> {
    let mut reached = vec![false; edges.len()];
    while let Some(node) = open.pop() {
        for &next in &edges[node] {
            if !reached[next] {
                reached[next] = true;
                open.push(next);
            }
        }
    }
    reached
}

/// The dependency graph, with each step identified by its index in the plan.
pub(super) struct StepGraph {
    /// The dependencies of each step. Unknown IDs are omitted.
    pub(super) needs: Vec<Vec<usize>>,
}

impl StepGraph {
    /// Builds the graph. A duplicate ID refers to its first occurrence.
    pub(super) fn of<'a>(steps: impl Iterator<Item = &'a StepPlan> + Clone) -> Self {
        let mut places: BTreeMap<&StepId, usize> = BTreeMap::new();
        for (index, step) in steps.clone().enumerate() {
            places.entry(&step.id).or_insert(index);
        }
        let numbers = |step: &StepPlan| {
            step.needs.iter().filter_map(|need| places.get(need).copied()).collect()
        };
        Self { needs: steps.map(numbers).collect() }
    }

    fn dependents(&self) -> Vec<Vec<usize>> {
        let mut edges = vec![Vec::new(); self.needs.len()];
        for (index, needs) in self.needs.iter().enumerate() {
            for &need in needs {
                edges[need].push(index);
            }
        }
        edges
    }

    /// Returns the strongly connected components (Tarjan's algorithm), dependencies first. In an
    /// acyclic plan, every component is a single step.
    pub(super) fn groups(&self) -> Vec<Vec<usize>> {
        const UNSEEN: usize = usize::MAX;
        let count = self.needs.len();
        let (mut order, mut low) = (vec![UNSEEN; count], vec![0; count]);
        let (mut stack, mut on_stack) = (Vec::new(), vec![false; count]);
        let (mut seen, mut groups) = (0, Vec::new());
        for root in 0..count {
            if order[root] != UNSEEN {
                continue;
            }
            let mut path = vec![(root, 0)];
            while let Some((node, tried)) = path.last_mut() {
                let node = *node;
                if *tried == 0 {
                    (order[node], low[node]) = (seen, seen);
                    seen += 1;
                    stack.push(node);
                    on_stack[node] = true;
                }
                if let Some(&need) = self.needs[node].get(*tried) {
                    *tried += 1;
                    if order[need] == UNSEEN {
                        path.push((need, 0));
                    } else if on_stack[need] {
                        low[node] = low[node].min(order[need]);
                    }
                    continue;
                }
                path.pop();
                if let Some((parent, _)) = path.last() {
                    low[*parent] = low[*parent].min(low[node]);
                }
                if low[node] == order[node] {
                    let start = stack.iter().rposition(|other| *other == node).unwrap_or(0);
                    let group = stack.split_off(start);
                    for &member in &group {
                        on_stack[member] = false;
                    }
                    groups.push(group);
                }
            }
        }
        groups
    }

    /// Finds one cycle in a component of several steps, starting at its earliest step in the plan.
    pub(super) fn cycle(&self, group: &[usize]) -> Vec<usize> {
        let members: BTreeSet<usize> = group.iter().copied().collect();
        let mut places: BTreeMap<usize, usize> = BTreeMap::new();
        let mut path = Vec::new();
        let mut node = members.first().copied();
        while let Some(at) = node {
            if let Some(start) = places.insert(at, path.len()) {
                let mut cycle = path.split_off(start);
                let least = cycle.iter().enumerate().min_by_key(|(_, index)| **index);
                let turn = least.map_or(0, |(place, _)| place);
                cycle.rotate_left(turn);
                return cycle;
            }
            path.push(at);
            node = self.needs[at].iter().copied().find(|need| members.contains(need));
        }
        path
    }

    /// Computes the transitive closure for all steps that have no cycle upstream.
    pub(super) fn reach(&self, groups: &[Vec<usize>]) -> Reachability {
        let count = self.needs.len();
        let words = count.div_ceil(64);
        let mut known = vec![false; count];
        let (mut up, mut down) = (vec![0; words * count], vec![0; words * count]);
        let order: Vec<usize> =
            groups.iter().filter(|group| group.len() == 1).flatten().copied().collect();
        for &node in &order {
            known[node] = self.needs[node].iter().all(|need| known[*need]);
            for &need in &self.needs[node] {
                merge(&mut up, words, node, need);
            }
        }
        for &node in order.iter().rev() {
            for &need in &self.needs[node] {
                merge(&mut down, words, need, node);
            }
        }
        Reachability { words, known, up, down }
    }
}

/// Merges the row of `other`, and `other` itself, into the row of `node`.
fn merge(rows: &mut [u64], words: usize, node: usize, other: usize) {
    for word in 0..words {
        rows[node * words + word] |= rows[other * words + word];
    }
    rows[node * words + other / 64] |= 1 << (other % 64);
}

/// The transitive closure as two bit matrices, which take 25 MB while the largest plan is
/// validated. It avoids a graph traversal for each of up to 10,000 redos.
pub(super) struct Reachability {
    words: usize,
    known: Vec<bool>,
    up: Vec<u64>,
    down: Vec<u64>,
}

impl Reachability {
    /// Returns true if the closure is valid for `node`, that is, no cycle is upstream of it.
    pub(super) fn knows(&self, node: usize) -> bool {
        self.known[node]
    }

    /// Returns true if `node` is on a path from `from` to `to`, excluding both ends.
    pub(super) fn is_between(&self, from: usize, node: usize, to: usize) -> bool {
        let has = |row: usize| row * self.words + node / 64;
        let bit = 1 << (node % 64);
        self.up[has(to)] & bit != 0 && self.down[has(from)] & bit != 0
    }

    /// Counts the steps between `from` and `to`, inclusive. Returns `None` if `from` is not
    /// upstream.
    pub(super) fn between(&self, from: usize, to: usize) -> Option<usize> {
        let row = |node: usize| node * self.words..(node + 1) * self.words;
        let above = &self.up[row(to)];
        if above[from / 64] & (1 << (from % 64)) == 0 {
            return None;
        }
        let both = above.iter().zip(&self.down[row(from)]);
        Some(both.map(|(a, b)| (a & b).count_ones() as usize).sum::<usize>() + 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::read::read_added_steps;

    /// Parses steps written as `ID:NEEDS`, such as `a b:a c:a,b`.
    fn plan(text: &str) -> Vec<StepPlan> {
        let steps = text.split_whitespace().map(|word| {
            let (id, needs) = word.split_once(':').unwrap_or((word, ""));
            let needs: Vec<&str> = needs.split(',').filter(|need| !need.is_empty()).collect();
            serde_json::json!({"id": id, "uses": "exec", "needs": needs})
        });
        read_added_steps(&steps.collect(), "").0
    }

    fn names<'a>(ids: impl IntoIterator<Item = &'a StepId>) -> String {
        ids.into_iter().map(StepId::as_str).collect::<Vec<_>>().join(" ")
    }

    fn id(text: &str) -> StepId {
        StepId::new(text).expect("a valid step ID")
    }

    const DIAMOND: &str = "a b:a c:a d:b,c e:d x y:x,d";

    #[test]
    fn upstream_returns_transitive_dependencies() {
        for (step, right) in [("a", ""), ("d", "a b c"), ("y", "a b c d x"), ("none", "")] {
            assert_eq!(names(&upstream(&plan(DIAMOND), &id(step))), right, "{step}");
        }
    }

    #[test]
    fn between_is_all_paths_with_both_ends() {
        for (from, to, right) in [
            ("a", "d", "a b c d"),
            ("b", "d", "b d"),
            ("a", "y", "a b c d y"),
            ("d", "a", ""),
            ("b", "c", ""),
            ("a", "a", ""),
        ] {
            assert_eq!(names(&between(&plan(DIAMOND), &id(from), &id(to))), right, "{from} {to}");
        }
    }

    #[test]
    fn a_condition_makes_downstream_steps_conditional() {
        let mut steps = plan("a b:a c:b d:a");
        assert_eq!(unconditional(&steps), [true; 4]);
        steps[1].condition = Some("true".to_owned());
        assert_eq!(unconditional(&steps), [true, true, false, true]);
    }

    #[test]
    fn dependents_are_in_plan_order() {
        let map = dependents(&plan(DIAMOND));
        assert_eq!(names(&map[&id("d")]), "e y");
        assert_eq!(names(&map[&id("e")]), "");
        assert_eq!(map.len(), 7);
    }

    #[test]
    fn the_transitive_closure_matches_the_traversal() {
        let steps = plan(DIAMOND);
        let net = StepGraph::of(steps.iter());
        let reach = net.reach(&net.groups());
        for (i, from) in steps.iter().enumerate() {
            for (j, to) in steps.iter().enumerate() {
                let walked = between(&steps, &from.id, &to.id).len();
                assert_eq!(reach.between(i, j).unwrap_or(0), walked, "{} {}", from.id, to.id);
            }
        }
    }

    #[test]
    fn components_are_ordered_dependencies_first() {
        let net = StepGraph { needs: vec![vec![1], vec![2, 3], vec![1], vec![], vec![0]] };
        assert_eq!(net.groups(), [vec![3], vec![1, 2], vec![0], vec![4]]);
        assert_eq!(net.cycle(&[2, 1]), [1, 2]);
        let reach = net.reach(&net.groups());
        assert_eq!(
            [0, 1, 2, 3, 4].map(|node| reach.knows(node)),
            [false, false, false, true, false]
        );
    }

    #[test]
    fn a_chain_of_ten_thousand_is_walked_without_recursion() {
        let text: Vec<String> = (0..10_000)
            .map(|i| if i == 0 { "s0".into() } else { format!("s{i}:s{}", i - 1) })
            .collect();
        let steps = plan(&text.join(" "));
        assert_eq!(upstream(&steps, &id("s9999")).len(), 9_999);
        assert_eq!(between(&steps, &id("s10"), &id("s9990")).len(), 9_981);
        let net = StepGraph::of(steps.iter());
        assert_eq!(net.reach(&net.groups()).between(0, 9_999), Some(10_000));
    }
}
