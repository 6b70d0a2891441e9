//! The scenarios in `tests/like_etcd`, which take the same steps on Althing and on etcd 3.7.

use std::path::PathBuf;

use althing_testbed::{clean_command, need, program};

type Servers = &'static [fn() -> PathBuf];

const ALTHING: Servers = &[|| env!("CARGO_BIN_EXE_althing").into()];
const BOTH: Servers = &[ALTHING[0], || program("etcd-3.7")];

macro_rules! scenarios {
    ($($module:ident $name:ident $servers:ident;)*) => {$(
        #[test]
        #[ignore = "needs curl, etcd-3.7, ip, ipv6, namespaces, openssl, strace"]
        fn $name() {
            run(concat!(stringify!($module), ".", stringify!($name)), $servers);
        }
    )*};
}

scenarios! {
    recovery a_restore_replaces_member BOTH;
    recovery a_copy_of_member_and_a_nameless_restore_start BOTH;
    recovery a_member_without_member_rejoins BOTH;
    recovery a_survivor_tells_its_state_and_forces_a_new_cluster BOTH;
    recovery replaced_members_stop_and_stay_down ALTHING;
    recovery a_forgotten_flag_splits_no_cluster ALTHING;
    recovery a_forgotten_flag_drops_no_write_after_a_power_cut ALTHING;
    recovery a_restore_onto_new_machines_stops_the_old_members ALTHING;
    recovery an_interrupted_import_starts_no_empty_cluster ALTHING;
    recovery one_restored_member_stops_no_majority ALTHING;
    recovery members_that_are_restored_alone_leave_one_cluster ALTHING;
    recovery an_old_copy_names_the_member_to_force ALTHING;
    recovery a_survivor_asks_for_a_login ALTHING;
    recovery members_that_are_restored_alike_do_not_start ALTHING;
    recovery an_interrupted_restore_is_finished ALTHING;
    recovery a_restore_with_a_log_folder_starts BOTH;
    recovery a_forced_member_takes_its_new_name BOTH;
    recovery a_switched_cluster_moves_into_member ALTHING;
    recovery a_node_beside_member_moves_at_its_first_start ALTHING;
    recovery a_switched_node_without_member_starts_no_empty_cluster ALTHING;
    recovery a_lone_node_stops_for_a_rival_that_comes_later ALTHING;
    recovery an_interrupted_move_hides_no_later_write_of_etcd ALTHING;
    recovery no_hint_removes_the_nodes_own_data ALTHING;
    recovery a_refused_move_leaves_the_node_whole ALTHING;
    operators a_few_days ALTHING;
    network peers_meet_again_after_their_names_are_gone ALTHING;
    network peers_meet_while_each_look_up_is_slow BOTH;
    network a_dead_address_and_a_missing_name_stop_nobody ALTHING;
    network a_member_that_was_added_by_name_joins_with_its_address BOTH;
    network peer_tls_rolls_out BOTH;
    network a_waiting_node_answers_probes_in_both_families BOTH;
    network auto_tls_shares_a_port_with_plain_text BOTH;
    network peer_tls_needs_no_authority BOTH;
    network peers_dial_with_a_second_certificate BOTH;
    network only_peers_with_an_allowed_name_join BOTH;
    network only_clients_with_an_allowed_name_connect BOTH;
    reports the_log_is_json_and_warns_of_slow_requests BOTH;
    reports a_slow_sync_is_logged BOTH;
    reports grpc_health_needs_no_leader BOTH;
    reports operations_are_counted BOTH;
    reports a_hash_outlasts_its_compaction_and_a_snapshot_has_a_version BOTH;
    reports a_full_store_can_be_disarmed BOTH;
    reports a_public_key_verifies_tokens_and_issues_none BOTH;
    reports the_default_quota_follows_the_memory_limit ALTHING;
}

#[test]
#[ignore = "needs curl, etcd-3.7, ip, namespaces, soak"]
fn many_days() {
    run("operators.many_days", ALTHING);
}

fn run(scenario: &str, servers: Servers) {
    need("namespaces").assert_declared();
    let tools = ["etcd-3.7", "ip"].map(|it| program(it).with_file_name("").display().to_string());
    let path = format!("{}:{}", tools.join(":"), std::env::var("PATH").expect("a path"));
    for server in servers.iter().map(|it| it()) {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut command = clean_command("unshare");
        command.args(["--map-root-user", "--net", "--mount-proc", "--pid", "--kill-child"]);
        command.args(["python3", "-B", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/like_etcd")]);
        command.arg(scenario).current_dir(&folder).env("SERVER", &server).env("PATH", &path);
        let output = command.env("no_proxy", "*").output().expect("it starts");
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{server:?}: {}", String::from_utf8_lossy(&text));
    }
}
