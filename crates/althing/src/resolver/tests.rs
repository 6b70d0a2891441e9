//! The rules, as tables.

use super::{Need, Resolver, Store};

/// A line has flags and variables, `=>`, and the URL or `!` with a part of the error.
fn check(need: Need, table: &str) {
    for line in table.lines() {
        let (given, expected) = line.trim().split_once(" => ").expect("an arrow");
        let mut resolver = Resolver::default();
        for word in given.split(' ') {
            match word.split_once('=').expect("a pair") {
                ("--engine", url) => resolver.engine = Some(url.into()),
                ("--endpoints", list) => resolver.endpoints = Some(list.into()),
                ("--cacert", file) => resolver.cacert = Some(file.into()),
                ("--cert", file) => resolver.cert = Some(file.into()),
                ("--user", name) => resolver.user = Some(name.into()),
                ("--password", password) => resolver.password = Some(password.into()),
                (name, value) => _ = resolver.variables.insert(name.into(), value.into()),
            }
        }
        let store = resolver.choose(need).and_then(|store| resolver.secure(store.expect(line)));
        match expected.strip_prefix('!') {
            Some(part) => assert!(store.expect_err(line).message().contains(part), "{line}"),
            None => assert_eq!(store.expect(line).secret_url(), expected, "{line}"),
        }
    }
}

#[test]
fn a_flag_beats_a_variable_and_two_meanings_are_refused() {
    let both = "ALTHING_ENGINE=redis://a --endpoints=b,HTTP://[::1]:1/, => etcd://b,[::1]:1
        ALTHING_ENDPOINTS=a --engine=etcd://b => etcd://b
        ALTHING_ENGINE=etcd://a => etcd://a
        ALTHING_ENDPOINTS=https://a ETCDCTL_ENDPOINTS=b => etcds://a
        --engine=etcd://a --endpoints=b => !different stores
        --endpoints=https://a,b => !invalid endpoints
        --endpoints=a:x => !invalid endpoints
        --endpoints=, => !invalid endpoints";
    check(Need::Engine, both);
    check(Need::Cluster, both);
    check(Need::Engine, "ALTHING_ENGINE=redis://a ALTHING_ENDPOINTS=b => redis://a");
    check(
        Need::ClusterKeys,
        "ALTHING_ENGINE=redis://a ALTHING_ENDPOINTS=b => etcd://b
        ALTHING_ENGINE=redis://a => !needs an Althing or etcd cluster
        ALTHING_ENGINE=etcd://a,b ALTHING_ENDPOINTS=b:2379 => etcd://b:2379
        ALTHING_ENGINE=etcd://a ALTHING_ENDPOINTS=b => !different stores",
    );
}

#[test]
fn a_database_leaves_the_members_to_the_default_cluster() {
    let mut resolver = Resolver::default();
    resolver.variables.insert("ALTHING_ENGINE".into(), "redis://a".into());
    assert!(resolver.choose(Need::Cluster).expect("no conflict").is_none());
}

#[test]
fn tls_takes_effect_or_is_refused() {
    check(
        Need::Engine,
        "--engine=redis+cluster://a?ca=x --cacert=c&d => rediss+cluster://a?ca=c%26d
        --engine=postgres:?sslmode=allow --cacert=c => postgres:?sslrootcert=c&sslmode=verify-full
        --engine=mysql://a --cacert=c => mysql://a?ssl-ca=c&ssl-mode=VERIFY_IDENTITY
        --engine=kafka://a --cacert=c => kafka://a?ssl.ca.location=c&security.protocol=ssl
        --engine=mysql:?ssl-mode=REQUIRED ALTHING_CACERT=c => \
            mysql:?ssl-ca=c&ssl-mode=VERIFY_IDENTITY
        --engine=postgres:?sslmode=verify-ca ALTHING_CACERT=c => \
            postgres:?sslmode=verify-ca&sslrootcert=c
        --engine=nats://a?tls=true ALTHING_CACERT=c => nats://a?tls=true&ca=c
        --engine=postgres://a?sslmode=disable ALTHING_CACERT=c => postgres://a?sslmode=disable
        --engine=amqp://a ALTHING_CACERT=c => amqps://a?ca=c
        --engine=etcds://a?cacert=x ALTHING_CACERT=c => etcds://a?cacert=x
        --engine=redis://a ALTHING_CACERT=c ALTHING_ENDPOINTS=b => redis://a
        --engine=redis://a ETCDCTL_CACERT=c => redis://a
        --engine=sqlite:a ALTHING_CACERT=c => sqlite:a
        --engine=postgres:///a?host=/run --cacert=c => !Unix socket
        --engine=postgres://a --cert=c => postgres://a?sslcert=c&sslmode=verify-full
        --engine=valkey://a --cacert=c => valkeys://a?ca=c
        --engine=mysql://a --cert=c => !--cert has no effect
        --engine=zookeeper://a ALTHING_CACERT=c => !ALTHING_CACERT has no effect",
    );
}

#[test]
fn a_login_takes_effect_or_is_refused() {
    check(
        Need::Engine,
        "--engine=mysql://u:p@a/b --user=v --password=@/ => mysql://v:%40%2F@a/b
        --engine=postgres://a?user=u&password=p --user=v => postgres://v@a
        --engine=mysql://u:p@a --user=u => mysql://u:p@a
        --engine=mysql://u@a ALTHING_PASSWORD=p => mysql://u:p@a
        --engine=mysql://u@a ALTHING_USER=v ALTHING_PASSWORD=p => mysql://u@a
        --engine=redis://a --password=p => redis://:p@a
        --endpoints=a ETCDCTL_USER=u:p => etcd://u:p@a
        --endpoints=a --password=p => !without a user
        --engine=redis://:p@a ALTHING_PASSWORD_FILE=absent => redis://:p@a
        --engine=redis://a ALTHING_PASSWORD_FILE=absent => !cannot read absent
        --engine=redis://a ALTHING_PASSWORD=p ALTHING_PASSWORD_COMMAND=c => !several variables
        --engine=etcd://u@a ALTHING_PASSWORD_COMMAND=c => !needs Redis
        --engine=sqlite:a --user=u => !--user has no effect",
    );
}

#[test]
fn a_printed_store_has_no_secret() {
    for (url, public, name) in [
        ("mysql://u:a:b@c@db/a?prefix=x", "mysql://u@db/a?prefix=x", "mysql://db/a?prefix=x"),
        ("redis://:a@db?sentinel_password=b&replicas=1", "redis://db?replicas=1", "redis://db"),
        ("postgres://db/app?pass%77ord=a", "postgres://db/app", "postgres://db/app"),
        ("nats://token@a", "nats://a", "nats://a"),
    ] {
        let store = Store::from_url(url, "--engine").expect(url);
        assert_eq!(store.public_url(), public);
        assert_eq!(store.to_string(), format!("{name} (--engine)"));
    }
}

#[test]
fn the_urls_of_other_libraries_name_the_same_store() {
    check(
        Need::Engine,
        "ALTHING_ENGINE=postgresql+psycopg://u:p@a/shop?sslmode=disable => \
            postgres://u:p@a/shop?sslmode=disable
        --engine=postgresql://a => postgresql://a
        --engine=MariaDB+pymysql://a/b?charset=utf8mb4&unix_socket=/s => mysql://a/b?socket=/s
        --engine=sqlite+aiosqlite:////a.db => sqlite:/a.db
        --engine=sqlite+aiosqlite:///tmp/a.db?check_same_thread=false => sqlite:tmp/a.db
        --engine=postgresql+asyncpg://h/d?ssl=require => postgres://h/d?sslmode=require
        --engine=postgresql+psycopg://h/d?client_encoding=utf8 => postgres://h/d
        --engine=pyamqp://a => amqp://a
        --engine=redis://a?db=5&decode_responses=True => redis://a/5
        --engine=valkey://a:1/1?db=5 => valkey://a:1/5
        --engine=rediss://a?ssl_ca_certs=c&socket_timeout=1 => rediss://a?ca=c
        --engine=unix://:p@/run/redis?db=5 => redis://:p@/5?socket=/run/redis
        --engine=postgres://u:***@a => !in place of its password",
    );
}
