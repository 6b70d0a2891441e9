//! Builds a ring with explicit points from 0 to 359, and shows the owner of key 100 under the
//! successor rule and the predecessor rule.
//!
//! `cargo run -p althing-ring --example circle`

use althing_ring::{Node, Placement as _, Ring, RingError, hash_of_u32};

fn main() -> Result<(), RingError> {
    let node = |id, points: [u32; 3]| Node::new(id).points(points.map(hash_of_u32));
    let mut ring =
        Ring::new([node("A", [0, 120, 240]), node("B", [60, 180, 300]), node("C", [120, 240, 0])])?;
    println!("A has 0, 120, 240; B has 60, 180, 300; C has 120, 240, 0.");
    print_owners(&ring);

    let before = ring.clone();
    ring.add(node("D", [90, 210, 330]))?;
    println!("\nAdding D with 90, 210, 330.");
    print_owners(&ring);

    println!("\nMoved ranges, by the successor rule:");
    for moved in before.diff(&ring) {
        let from = moved.from.unwrap_or(&"none");
        let to = moved.to.unwrap_or(&"none");
        let start = moved.range.start() >> 32;
        let end = moved.range.end() >> 32;
        println!("  hashes above {start} and up to {end}: from {from} to {to}");
    }
    println!("Key 100 does not move: point 90 precedes it. B loses no keys.");
    Ok(())
}

fn print_owners(ring: &Ring<&str>) {
    let key = hash_of_u32(100);
    let replicas: Vec<&str> = ring.replicas_of(key, 4).into_iter().copied().collect();
    println!("  successor rule, the next point from 100 on:    {}", replicas.join(", then "));
    let behind = ring.circle().predecessor(key).and_then(|position| ring.points().nth(position));
    if let Some((point, id)) = behind {
        println!("  predecessor rule, the last point up to 100:    {id}, at {}", point >> 32);
    }
}
