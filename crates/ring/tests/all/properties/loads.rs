//! Tests bounded loads and the search for the next acceptable node.

use althing_ring::{Loads, LoadsError, Node, Placement as _, Ring};

#[test]
fn a_hot_key_fills_no_node_above_its_bound() {
    for slack in [0, 10, 25, 100] {
        let ring = Ring::new((0_u32..50).map(|id| Node::new(id).weight(1 + id % 3))).expect("50");
        let mut loads = Loads::new(slack);
        for _ in 0..20_000 {
            let node = *loads.assign(&ring, "hot").expect("the bounds leave room for all");
            assert!(loads.load(&node) <= loads.bound(&ring, &node));
        }
        for node in ring.nodes() {
            let share = 20_000.0 * f64::from(node.weight)
                / f64::from((0..50).map(|id| 1 + id % 3).sum::<u32>());
            let bound = (share * (1.0 + f64::from(slack) / 100.0)).ceil() as u64;
            assert!(loads.load(&node.id) <= bound, "{} > {bound}", loads.load(&node.id));
        }
    }
}

#[test]
fn loads_outlive_a_change_of_the_ring_and_always_leave_room() {
    let mut ring = Ring::new(["a", "b", "c"]).expect("three");
    let mut loads = Loads::new(0);
    for _ in 0..30 {
        loads.assign(&ring, "hot").expect("there is room");
    }
    assert!(["a", "b", "c"].iter().all(|node| loads.load(node) == 10));
    ring.remove("a").expect("it is there");
    ring.remove("b").expect("it is there");
    for _ in 0..30 {
        assert_eq!(loads.assign(&ring, "hot"), Ok(&"c"));
    }
    assert_eq!((loads.forget(&"a"), loads.total()), (10, 50));
    assert_eq!(loads.release(&"a"), Err(LoadsError::NothingToRelease));
}

#[test]
fn find_node_tests_every_node_once() {
    for nodes in [1_u32, 5, 16, 17, 300] {
        let ring = Ring::new(0..nodes).expect("a ring");
        let mut tested = Vec::new();
        let found = ring.find_node(7, |node| {
            tested.push(node.id);
            false
        });
        assert_eq!(found, None);
        let all: Vec<u32> = ring.replicas_of(7, usize::MAX).into_iter().copied().collect();
        assert_eq!(tested, all);
    }
}
