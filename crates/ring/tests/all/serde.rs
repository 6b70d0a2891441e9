//! Tests serde round trips and the rejection of invalid data.

use althing_ring::{KeyHasher, Md5, Node, PointBits, Ring, Settings};

fn ring() -> Ring<String> {
    let node = |id: &str| Node::new(id.to_owned());
    Ring::new([node("a").weight(2).zone("z").rack("r"), node("b"), node("c").points([1 << 60])])
        .expect("the nodes are different")
}

#[test]
fn a_ring_round_trips() {
    let text = serde_json::to_string(&ring()).expect("a ring can be written");
    let read: Ring<String> = serde_json::from_str(&text).expect("the ring deserializes");
    assert_eq!(read, ring());
    assert_eq!(read.replicas("key", 3), ring().replicas("key", 3));
}

#[test]
fn json_format_is_stable() {
    let ring = Ring::new(["a"]).expect("one node");
    let check = althing_ring::RapidHash.hash_bytes(b"althing-ring");
    let expected = format!(
        concat!(
            r#"{{"settings":{{"points_per_weight":160,"point_bits":"FortyFour"}},"#,
            r#""hash_check":{},"nodes":[{{"id":"a","weight":1}}]}}"#
        ),
        check
    );
    assert_eq!(serde_json::to_string(&ring).expect("a ring can be written"), expected);
}

#[test]
fn invalid_data_gives_a_specific_error() {
    let good = serde_json::to_value(ring()).expect("a ring can be written");
    let error_text = |change: &dyn Fn(&mut serde_json::Value)| {
        let mut value = good.clone();
        change(&mut value);
        serde_json::from_value::<Ring<String>>(value).expect_err("it is wrong").to_string()
    };
    let twice = error_text(&|value| value["nodes"][1]["id"] = "a".into());
    assert_eq!(twice, "duplicate node id");
    let heavy = error_text(&|value| value["nodes"][0]["weight"] = u32::MAX.into());
    assert!(heavy.ends_with("needed, the maximum is 16777216"), "{heavy}");
    let none = error_text(&|value| value["settings"]["points_per_weight"] = 0.into());
    assert_eq!(none, "points per weight must be at least 1");
    let other = serde_json::from_value::<Ring<String, Md5>>(good).expect_err("another hash");
    assert_eq!(other.to_string(), "the ring was serialized with a different hasher");
}

#[test]
fn serialized_data_cannot_raise_the_point_limit() {
    let mut value = serde_json::to_value(ring()).expect("a ring can be written");
    value["settings"]["points_max"] = (1_u64 << 40).into();
    let read: Result<Ring<String>, _> = serde_json::from_value(value);
    let settings = read.map_or_else(|_| Settings::default(), |ring| ring.settings());
    assert_eq!(settings.points_max, Settings::default().points_max);
}

#[test]
fn point_bits_are_read_under_both_names() {
    for text in [r#""SixtyFour""#, r#""FortyFour""#] {
        assert_eq!(serde_json::from_str(text).ok(), Some(PointBits::FortyFour));
    }
}
