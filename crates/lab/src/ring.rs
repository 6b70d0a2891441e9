//! The rings of the chapter on consistent hashing. Positions are degrees on the circle.

use althing_ring::{Node, Placement as _, Ring};
use serde_json::{Value, json};

const NAMES: [&str; 8] = ["A", "B", "C", "D", "E", "F", "G", "H"];
const EXAMPLE_POINTS: [[u64; 3]; 4] =
    [[0, 120, 240], [60, 180, 300], [30, 150, 270], [90, 210, 330]];
const EXAMPLE_KEYS: [(&str, u64); 2] = [("key1", 100), ("key2", 80)];
const DEGREE: u64 = u64::MAX / 360;
/// The number of keys from which the shares are counted.
const SAMPLE: u32 = 10_000;

/// Describes a ring, and what its last node has taken from the others.
pub(crate) fn describe(request: &str) -> Result<Value, String> {
    let invalid = || format!("`{request}` is not a ring");
    let number = |text: &str, range: std::ops::RangeInclusive<usize>| {
        text.parse().ok().filter(|number| range.contains(number)).ok_or_else(invalid)
    };
    let (count, points) = match request.split(' ').collect::<Vec<_>>()[..] {
        ["example", nodes] => (number(nodes, 3..=EXAMPLE_POINTS.len())?, None),
        ["hashed", nodes, points] => {
            (number(nodes, 2..=NAMES.len())?, Some(number(points, 1..=200)?))
        }
        _ => return Err(invalid()),
    };
    let (ring, before) = (build(count, points)?, build(count - 1, points)?);
    let hashes: Vec<u64> = (0..SAMPLE).map(|key| ring.hash(key.to_string())).collect();
    let share = |is_counted: &dyn Fn(u64) -> bool| {
        hashes.iter().filter(|hash| is_counted(**hash)).count() as f64 / f64::from(SAMPLE)
    };
    let nodes = NAMES[..count].iter().map(
        |name| json!({ "name": name, "share": share(&|hash| ring.owner_of(hash) == Some(name)) }),
    );
    let keys = EXAMPLE_KEYS.iter().filter(|_| points.is_none()).map(|(name, degrees)| {
        json!({ "name": name, "degrees": degrees, "owner": ring.owner_of(degrees * DEGREE) })
    });
    let points = ring.points().map(|(at, name)| json!([at as f64 / DEGREE as f64, name]));
    let modulus = count as u64;
    Ok(json!({
        "points": Value::from_iter(points),
        "nodes": Value::from_iter(nodes),
        "keys": Value::from_iter(keys),
        "moved": share(&|hash| ring.owner_of(hash) != before.owner_of(hash)),
        "movedByModulo": share(&|hash| hash % modulus != hash % (modulus - 1)),
    }))
}

/// Builds the worked example, or a ring with this number of hashed points for each node.
fn build(count: usize, points: Option<usize>) -> Result<Ring<&'static str>, String> {
    let nodes = NAMES.into_iter().take(count).enumerate().map(|(index, name)| match points {
        Some(points) => Node::new(name).weight(points as u32),
        None => Node::new(name).points(EXAMPLE_POINTS[index].map(|degrees| degrees * DEGREE)),
    });
    let settings = althing_ring::Settings::default().points_per_weight(1);
    Ring::with_hasher(settings, Default::default(), nodes).map_err(|error| error.to_string())
}
