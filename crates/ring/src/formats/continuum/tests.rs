//! Tests server list validation, limits and tie-breaking in each format.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::*;

fn servers(texts: &[&str]) -> Vec<Server> {
    texts.iter().map(|text| text.parse().expect("a server")).collect()
}

fn build(format: Format, texts: &[&str]) -> Result<Continuum, ContinuumError> {
    Continuum::new(format, servers(texts))
}

fn equal(count: usize) -> Vec<Server> {
    (0..count).map(|number| Server::new(format!("10.{}:80", number))).collect()
}

fn points_of(continuum: &Continuum, position: usize) -> usize {
    continuum.points().filter(|(_, server)| *server == position).count()
}

#[test]
fn invalid_server_lists_are_rejected_in_every_format() {
    for format in Format::ALL {
        for (texts, error) in [
            (&[][..], ContinuumError::NoServers),
            (&["a:1", "b:1=0"], ContinuumError::ZeroWeight("b:1".into())),
            (&["a:1", "b:1", "a:1=2"], ContinuumError::Duplicate("a:1".into())),
            (&["a@x:1", "a@y:1"], ContinuumError::Duplicate("a".into())),
            (&["::1:80"], ContinuumError::Ambiguous("::1:80".into())),
        ] {
            assert_eq!(build(format, texts).map(|_| ()), Err(error), "{format} {texts:?}");
        }
        for address in ["", ":80", "[]:80", "unix:"] {
            let nowhere = Continuum::new(format, vec![Server::new(address)]).map(|_| ());
            assert_eq!(nowhere, Err(ContinuumError::NoAddress), "{format} {address}");
        }
        let nameless = Continuum::new(format, vec![Server::new("h:1").named("")]).map(|_| ());
        assert_eq!(nameless, Err(ContinuumError::NoAddress), "{format}");
    }
}

#[test]
fn servers_that_hash_alike_are_refused_under_any_label() {
    for (format, texts, label) in [
        (Format::Nginx, ["a@x:1", "b@x:1"], "b"),
        (Format::Libmemcached, ["x:11211", "b@x"], "b"),
        (Format::LibmemcachedWeighted, ["x:80", "x:080"], "x:080"),
        (Format::TwemproxyMd5, ["x:11211", "x@y:81"], "x"),
    ] {
        let refused = build(format, &texts).map(|_| ());
        assert_eq!(refused, Err(ContinuumError::Duplicate(label.into())), "{format}");
    }
}

#[test]
fn point_limit_is_checked_before_allocation() {
    let heavy = build(Format::Nginx, &["a:1=4294967295", "b:1=4294967295"]);
    let points = 2 * 160 * u64::from(u32::MAX);
    assert_eq!(heavy.map(|_| ()), Err(ContinuumError::TooManyPoints(points)));
    for format in Format::ALL {
        let refused = Continuum::new(format, equal(170_000)).map(|_| ());
        assert!(matches!(refused, Err(ContinuumError::TooManyPoints(_))), "{format}: {refused:?}");
    }
    // Relative weights do not increase the total number of points.
    let relative = build(Format::LibmemcachedWeighted, &["a:1=4294967295", "b:1=4294967295"]);
    assert_eq!(relative.expect("80 digests").points().len(), 320);
}

#[test]
fn twemproxy_refuses_what_it_would_hash_out_of_bounds_and_what_overflows() {
    let format = Format::TwemproxyMd5;
    // A single server's last suffix is "-39", which adds three bytes.
    let name = "n".repeat(82);
    let fits = Continuum::new(format, vec![Server::new("h:1").named(name.clone())]);
    assert!(fits.is_ok());
    let long = Continuum::new(format, vec![Server::new("h:1").named(format!("{name}n"))]);
    assert_eq!(long.map(|_| ()), Err(ContinuumError::TooLong(format!("{name}n"))));
    let heavy = build(format, &["a:1=4294967295", "b:1=1"]).map(|_| ());
    assert_eq!(heavy, Err(ContinuumError::TooHeavy));
    assert_eq!(build(format, &["a"]).map(|_| ()), Err(ContinuumError::Port("a".into())));
}

#[test]
fn float_rounding_affects_only_relative_weight_formats() {
    for count in [24, 25, 47, 50] {
        let short = if count == 24 { 160 } else { 156 };
        for (format, expected) in [
            (Format::Nginx, 160),
            (Format::Libmemcached, 100),
            (Format::LibmemcachedWeighted, short),
            (Format::TwemproxyMd5, short),
            (Format::TwemproxyFnv1a64, short),
        ] {
            let continuum = Continuum::new(format, equal(count)).expect("equal servers");
            assert_eq!(points_of(&continuum, 7), expected, "{format} {count}");
        }
    }
}

#[test]
fn nginx_moves_nothing_between_servers_that_stay_and_relative_weights_do() {
    let keys: Vec<_> = (0..20_000).map(|number| format!("key-{number}")).collect();
    let moved = |format| {
        let before = Continuum::new(format, equal(24)).expect("24 servers");
        let after = Continuum::new(format, equal(25)).expect("25 servers");
        let pairs = keys.iter().map(|key| {
            (before.owner_position(key.as_bytes()), after.owner_position(key.as_bytes()))
        });
        pairs.filter(|(before, after)| before != after && *after != Some(24)).count()
    };
    assert_eq!(moved(Format::Nginx), 0);
    assert_eq!(moved(Format::Libmemcached), 0);
    // The float rounding at 25 servers moves about 2% of all keys.
    let relative = moved(Format::LibmemcachedWeighted);
    assert!((200..=800).contains(&relative), "{relative} of 20,000");
}

#[test]
fn one_weight_above_one_switches_the_points_but_not_the_keys() {
    let plain = build(Format::Libmemcached, &["a:1", "b:1", "c:1"]).expect("three servers");
    let switched = build(Format::Libmemcached, &["a:1", "b:1", "c:1=2"]).expect("three servers");
    let weighted = build(Format::LibmemcachedWeighted, &["a:1", "b:1", "c:1=2"]).expect("three");
    assert_eq!(plain.points().len(), 300);
    assert!(switched.points().eq(weighted.points()));
    let differ = |key: &String| switched.owner(key.as_bytes()) != weighted.owner(key.as_bytes());
    assert!((0..100).map(|number| format!("key-{number}")).any(|key| differ(&key)));
}

#[test]
fn ties_go_to_the_first_in_the_configuration_or_by_name_in_twemproxy() {
    for format in [Format::Nginx, Format::LibmemcachedWeighted, Format::TwemproxyMd5] {
        let forward = Continuum::new(format, equal(2_000)).expect("servers");
        let mut reversed = equal(2_000);
        reversed.reverse();
        let backward = Continuum::new(format, reversed).expect("servers");
        let owners = |continuum: &Continuum| -> Vec<(u32, Server)> {
            let own = continuum.points().map(|(point, at)| (point, continuum.servers[at].clone()));
            let mut own: Vec<_> = own.collect();
            own.dedup_by_key(|(point, _)| *point);
            own
        };
        // 320,000 points have about 12 collisions. Reversing the server list changes their owners
        // in the formats that break ties by configuration order.
        let forward = owners(&forward);
        let backward = owners(&backward);
        let differing = forward.iter().zip(&backward).filter(|(a, b)| a != b).count();
        assert_eq!(forward.len(), backward.len());
        assert_eq!(differing == 0, format == Format::TwemproxyMd5, "{format}: {differing}");
    }
}

#[test]
fn colliding_points_are_ordered_by_format() {
    let names = |number: usize| format!("n{}", number * number);
    let servers: Vec<Server> =
        (0..2_000).map(|number| Server::new("h:1").named(names(number))).collect();
    let continuum = Continuum::new(Format::TwemproxyMd5, servers).expect("servers");
    let points: Vec<_> = continuum.points().collect();
    let rank = |at: usize| (names(at).len(), names(at));
    let ties: Vec<_> = points.windows(2).filter(|pair| pair[0].0 == pair[1].0).collect();
    assert!(ties.len() > 5, "320,000 points have about 12 collisions");
    assert!(ties.iter().all(|pair| rank(pair[0].1) < rank(pair[1].1)), "{ties:?}");
    // Sorting by name alone would order some of these ties differently.
    assert!(ties.iter().any(|pair| names(pair[0].1) > names(pair[1].1)), "{ties:?}");

    let weighted = Continuum::new(Format::LibmemcachedWeighted, equal(2_000)).expect("servers");
    let points: Vec<_> = weighted.points().collect();
    assert!(points.windows(2).any(|pair| pair[0].0 == pair[1].0));
    assert!(points.is_sorted(), "by point, then by position");

    // nginx drops colliding points, so a walk past a failed server does not see them.
    let nginx = Continuum::new(Format::Nginx, equal(2_000)).expect("servers");
    let points: Vec<_> = nginx.points().collect();
    assert!((319_900..320_000).contains(&points.len()), "{}", points.len());
    assert!(points.windows(2).all(|pair| pair[0].0 < pair[1].0));
}

#[test]
fn twemproxy_maps_the_empty_key_to_the_first_point() {
    for format in [Format::TwemproxyMd5, Format::TwemproxyFnv1a64] {
        let continuum = Continuum::new(format, equal(20)).expect("servers");
        let first = continuum.points().next().map(|(_, position)| position);
        assert_eq!(continuum.owner_position(b""), first, "{format}");
        assert_eq!(format.hash(b""), 0);
    }
}

#[test]
fn every_key_has_an_owner_but_the_empty_one_in_nginx() {
    let long = "x".repeat(1 << 20);
    for format in Format::ALL {
        let continuum = build(format, &["a:1", "b:1=2"]).expect("two servers");
        for key in [&b"\xff\x00\r\n"[..], b" ", long.as_bytes()] {
            assert!(continuum.owner(key).is_some(), "{format}");
        }
        assert_eq!(continuum.owner(b"").is_none(), format == Format::Nginx);
        assert_eq!(continuum.walk(b"key").count(), continuum.points().len());
    }
}
