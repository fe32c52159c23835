//! The data directories of a released version open whole, its backup is restored, and its standby goes on.
//! `data/warren-COMMIT/README.md` says what they hold.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use warren_cluster_tests::{Cluster, Host, Node, Program, Pytest, Setup, Stop, isolated, wait_for};

/// The peer ports stored in the fixture.
const PEER_PORTS: [u16; 3] = [25672, 25772, 25872];

const RELEASE_0_1: &str = "820713d";
const RELEASE_0_2: &str = "005941a";
const RELEASE_0_3: &str = "bb77d24";
const RELEASE_0_4: &str = "789ff0d";
const RELEASE_0_5: &str = "6bc8ec8";
const RELEASE_0_6: &str = "b83c586";
const RELEASE_0_7: &str = "7eb3187";
const RELEASE_0_8: &str = "ec2f264";
const RELEASE_0_9: &str = "e130b6d";
const RELEASE_0_9_ON_LEGACY_STORE: &str = "e130b6d-legacy";
const RELEASE_0_10: &str = "3db768a";
const RELEASE_0_10_WITH_DEFAULTS: &str = "3db768a-defaults";

/// The only one of the fixtures' listings that shows whether a classic queue has replicas.
const MIRRORED_LISTING: &str =
    "list_queues -p depot name type durable arguments mirrored paused protected_from_deletion";

/// The oldest machine version at which a queue serves. A queue rises to it although a member is down.
const OLDEST_SERVED: u64 = 9;
/// The machine version that a queue reaches with all its members, before the upgrade is final.
const VERSION_OF_0_10: u64 = 10;

const SOON: Duration = Duration::from_secs(60);

fn fixture(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/warren-{release}")).join(file)
}

fn extract(release: &str, archive: &str, arguments: &[&str], directory: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xf"]).arg(fixture(release, archive)).args(arguments).current_dir(directory);
    assert!(tar.status().unwrap().success());
}

fn unpack(release: &str, setup: Setup) -> Cluster {
    let cluster = setup.lay_out(3);
    let ports: BTreeMap<String, u16> =
        cluster.iter().map(|node| node.peer_address().port().to_string()).zip(PEER_PORTS).collect();
    let with_stored_port = |line: &str| {
        let stem = line.trim_end_matches(|c: char| c.is_ascii_digit());
        ports.get(&line[stem.len()..]).map_or_else(|| format!("{line}\n"), |port| format!("{stem}{port}\n"))
    };
    for node in cluster.iter() {
        node.configure(|text| text.lines().map(with_stored_port).collect());
        extract(release, "data.tar.xz", &[&format!("data/{}", node.name())], node.data_dir().parent().unwrap());
    }
    cluster
}

/// What a row of [`MIRRORED_LISTING`] becomes when durable classic queues get their default replicas.
fn with_default_replicas(row: &str) -> String {
    let mut columns: Vec<&str> = row.split('\t').collect();
    if let [_name, "classic", "true", _arguments, mirrored, ..] = &mut columns[..] {
        *mirrored = "true";
    }
    columns.join("\t")
}

/// Compares the fixture's listings. `host` is where its classic queues without a policy must be by now.
fn check_listings(release: &str, host: Host, cluster: &Cluster) {
    let mut listings: BTreeMap<String, Vec<String>> =
        serde_json::from_slice(&std::fs::read(fixture(release, "listings.json")).unwrap()).unwrap();
    if host == Host::Group
        && let Some(rows) = listings.get_mut(MIRRORED_LISTING)
    {
        rows.iter_mut().for_each(|row| *row = with_default_replicas(row));
    }

    for node in cluster.iter() {
        for (command, expected) in &listings {
            let arguments: Vec<&str> = ["-q"].into_iter().chain(command.split(' ')).collect();
            wait_for(command, Duration::from_secs(30), || {
                let output = node.ctl_ok(&arguments);
                let mut lines: Vec<&str> = output.lines().collect();
                // The fixtures leave out the queues that belong to exchanges.
                lines.retain(|line| !line.contains("amq.delayed.") && !line.contains("amq.deduplicated."));
                lines.sort_unstable();
                (lines == *expected).then_some(())
            });
        }
    }
}

/// The running nodes must enable the flags of 0.1 to 0.10 by themselves. They must leave the flag of 0.11 disabled,
/// which keeps the way back to 0.10 open.
fn check_flags(cluster: &Cluster) {
    for node in cluster.iter().filter(|node| node.pid().is_some()) {
        let flags = wait_for("the required feature flags", SOON, || {
            let flags = node.ctl_ok(&["-q", "list_feature_flags"]);
            (1..=10).all(|minor| flags.contains(&format!("warren_0.{minor}.0\tenabled"))).then_some(flags)
        });
        assert!(!flags.contains("warren_0.11.0\tenabled"), "{flags}");
    }
}

/// Waits until the durable classic queues have got their default replicas.
fn await_default_replicas(node: &Node) {
    for vhost in node.ctl_rows(&["list_vhosts"]).unwrap() {
        let vhost = vhost["name"].as_str().unwrap();
        wait_for(&format!("the default replicas in {vhost}"), SOON, || {
            let columns = ["name", "type", "durable", "auto_delete", "members"];
            let mut rows = node.ctl_rows(&[&["list_queues", "-p", vhost], &columns[..]].concat())?;
            rows.retain(|row| row["type"] == "classic" && row["durable"] == true && row["auto_delete"] == false);
            // The queues of MQTT sessions stay on their node.
            rows.retain(|row| !row["name"].as_str().unwrap().starts_with("mqtt-subscription-"));
            rows.retain(|row| row["members"].as_array().is_none_or(|members| members.len() < 3));
            rows.is_empty().then_some(())
        });
    }
}

/// Waits until so many replicas of a queue have the machine version `oldest` or a later one.
fn await_raised_version(node: &Node, queue: &str, replicas: usize, oldest: u64) {
    wait_for(&format!("{replicas} replicas of {queue} at version {oldest} or later"), SOON, || {
        let rows = node.ctl_rows(&["versions", "--queue-pattern", &format!("^{queue}$")])?;
        let raised = rows.iter().filter_map(|row| row["effective"].as_u64()).filter(|version| *version >= oldest);
        (raised.count() == replicas).then_some(())
    });
}

/// Reads every message of the oldest fixture, of which so many must be marked as redelivered.
fn check_first_release(cluster: &Cluster, redelivered: u32) {
    Program::python("released/first_release.py")
        .arg("--ports", cluster.ports())
        .arg("--redelivered", redelivered)
        .pass();
}

#[test]
fn data_of_0_1_is_whole_before_and_after_all_feature_flags_are_enabled() {
    // There the stored ports collide with nothing.
    isolated(|| {
        let mut cluster = unpack(RELEASE_0_1, Setup::new());
        cluster.start_all();
        check_flags(&cluster);
        check_listings(RELEASE_0_1, Host::Group, &cluster);
        check_first_release(&cluster, 1);

        await_default_replicas(&cluster[0]);
        cluster[0].ctl_ok(&["enable_feature_flag", "all"]);
        cluster.kill_all();
        cluster.start_all();
        for node in cluster.iter() {
            assert!(node.ctl_ok(&["-q", "list_feature_flags"]).contains("warren_0.11.0\tenabled"));
        }
        check_listings(RELEASE_0_1, Host::Group, &cluster);
        check_first_release(&cluster, 600);
    });
}

#[test]
fn data_of_0_1_is_served_by_two_of_its_three_nodes() {
    isolated(|| {
        let mut cluster = unpack(RELEASE_0_1, Setup::new());
        cluster.start_first(2);
        check_flags(&cluster);
        check_first_release(&cluster, 1);
        await_raised_version(&cluster[0], "orders", 2, OLDEST_SERVED);

        cluster.restart(2);
        check_flags(&cluster);
        await_raised_version(&cluster[0], "orders", 3, VERSION_OF_0_10);
        check_listings(RELEASE_0_1, Host::Group, &cluster);

        // The late node is now part of the majority.
        cluster[1].stop(Stop::Kill);
        check_first_release(&cluster, 600);
    });
}

fn setup() -> Setup {
    // The fixtures' MQTT sessions have been away ever since they were written.
    Setup::new().http().shovels().line("mqtt.max_session_expiry_interval_seconds = infinity")
}

/// The first node gets each protocol's default port. The shovel's URIs name 5672.
fn use_default_ports(cluster: &Cluster) {
    let listeners = [
        ("listeners.tcp.2", 5672),
        ("mqtt.listeners.tcp.1", 1883),
        ("stomp.listeners.tcp.1", 61613),
        ("stream.listeners.tcp.1", 5552),
    ];
    for (index, node) in cluster.iter().enumerate() {
        let lines = listeners.map(|(key, port)| format!("{key} = 127.0.0.1:{}\n", port + 100 * index));
        node.configure(|text| text + &lines.concat());
    }
}

/// This consumes messages, so each check starts from a fresh copy.
fn check_contents(release: &str, source: &str, host: Host, cluster: &Cluster) {
    check_listings(release, host, cluster);
    let modules = match release {
        RELEASE_0_2 => "shop",
        RELEASE_0_3 => "shop,depot",
        RELEASE_0_4 => "shop,depot,yard",
        RELEASE_0_5 => "shop,depot,yard,job_queues",
        RELEASE_0_6 => "shop,depot,yard,job_queues,moved",
        RELEASE_0_7 => "shop,depot,yard,job_queues,moved,results",
        RELEASE_0_8 => "shop,depot,yard,job_queues,moved,results,changed",
        // Only the cases of the parts that this fixture has are named so.
        RELEASE_0_9_ON_LEGACY_STORE => "shop:keep",
        RELEASE_0_10_WITH_DEFAULTS => "defaults",
        _ => "shop,depot,yard,job_queues,moved,results,changed,deferred,position",
    };
    pass(release, source, cluster, modules);
}

fn pass(release: &str, source: &str, cluster: &Cluster, modules: &str) {
    Pytest::new("released", modules)
        .arg("--ports", cluster.ports())
        .arg("--nodes", crate::management::http_api::describe(cluster))
        .arg("--source", source)
        .arg("--release", release)
        .pass();
}

/// The fixture's nodes, before their start.
fn lay_out(release: &str) -> Cluster {
    let mut cluster = unpack(release, setup());
    // The shovel's URIs are encrypted with this secret.
    cluster.iter_mut().for_each(|node| node.set_secret("secret-of-a-test-cluster"));
    use_default_ports(&cluster);
    cluster
}

fn open(release: &str) -> Cluster {
    let mut cluster = lay_out(release);
    cluster.start_all();
    check_flags(&cluster);
    cluster
}

/// Checks the data of the nodes' first start, at which the classic queues convert without an operator.
fn check_data(release: &str) {
    let cluster = open(release);
    await_default_replicas(&cluster[0]);
    check_contents(release, "data", Host::Group, &cluster);
}

/// Checks the data once the classic queues are converted, all feature flags are enabled and each node has restarted.
fn check_upgraded_data(release: &str, mut cluster: Cluster) {
    await_default_replicas(&cluster[0]);
    cluster[0].ctl_ok(&["enable_feature_flag", "all"]);
    for index in 0..3 {
        assert!(cluster[index].stop(Stop::Terminate).success());
        cluster.restart(index);
    }
    check_contents(release, "data", Host::Group, &cluster);
}

#[test]
fn data_of_0_2_is_whole() {
    isolated(|| check_data(RELEASE_0_2));
}

#[test]
fn data_of_0_2_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_2, open(RELEASE_0_2)));
}

#[test]
fn data_of_0_3_is_whole() {
    isolated(|| check_data(RELEASE_0_3));
}

#[test]
fn data_of_0_3_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_3, open(RELEASE_0_3)));
}

#[test]
fn data_of_0_4_is_whole() {
    isolated(|| check_data(RELEASE_0_4));
}

#[test]
fn data_of_0_4_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_4, open(RELEASE_0_4)));
}

#[test]
fn data_of_0_5_is_whole() {
    isolated(|| check_data(RELEASE_0_5));
}

#[test]
fn data_of_0_5_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_5, open(RELEASE_0_5)));
}

#[test]
fn data_of_0_6_is_whole() {
    isolated(|| check_data(RELEASE_0_6));
}

#[test]
fn data_of_0_6_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_6, open(RELEASE_0_6)));
}

#[test]
fn data_of_0_7_is_whole() {
    isolated(|| check_data(RELEASE_0_7));
}

#[test]
fn data_of_0_7_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_7, open(RELEASE_0_7)));
}

#[test]
fn data_of_0_8_is_whole() {
    isolated(|| check_data(RELEASE_0_8));
}

#[test]
fn data_of_0_8_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_8, open(RELEASE_0_8)));
}

#[test]
fn data_of_0_9_is_whole() {
    isolated(|| check_data(RELEASE_0_9));
}

#[test]
fn data_of_0_9_is_whole_after_all_feature_flags_are_enabled() {
    isolated(|| check_upgraded_data(RELEASE_0_9, open(RELEASE_0_9)));
}

#[test]
fn data_of_0_9_on_the_legacy_store_is_whole() {
    isolated(|| {
        let cluster = open(RELEASE_0_9_ON_LEGACY_STORE);
        assert!(cluster[0].ctl_ok(&["-q", "list_feature_flags"]).contains("khepri_db\tdisabled"));
        check_contents(RELEASE_0_9_ON_LEGACY_STORE, "data", Host::Local, &cluster);
    });
}

#[test]
fn data_of_0_9_on_the_legacy_store_is_whole_after_its_migration() {
    isolated(|| {
        let cluster = open(RELEASE_0_9_ON_LEGACY_STORE);
        cluster[0].ctl_ok(&["enable_feature_flag", "khepri_db"]);
        check_upgraded_data(RELEASE_0_9_ON_LEGACY_STORE, cluster);
    });
}

#[test]
fn data_of_0_10_is_whole() {
    isolated(|| {
        let cluster = open(RELEASE_0_10);
        check_contents(RELEASE_0_10, "data", Host::Local, &cluster);
        // A queue keeps the number of replicas that it was declared with.
        assert_replicas(&cluster[0], &[("jobs", 1), ("copy", 1), ("mail", 1)]);
    });
}

/// Checks how many replicas these queues of the virtual host `shop` have.
fn assert_replicas(node: &Node, expected: &[(&str, usize)]) {
    let rows = wait_for("the queues", SOON, || node.ctl_rows(&["list_queues", "-p", "shop", "name", "members"]));
    for (queue, replicas) in expected {
        let row = rows.iter().find(|row| row["name"] == *queue).unwrap();
        assert_eq!(row["members"].as_array().map(Vec::len), Some(*replicas), "{row}");
    }
}

#[test]
fn data_of_0_10_with_default_settings_is_whole() {
    isolated(|| {
        let cluster = open(RELEASE_0_10_WITH_DEFAULTS);
        check_contents(RELEASE_0_10_WITH_DEFAULTS, "data", Host::Group, &cluster);
        assert_replicas(&cluster[0], &[("tasks", 3), ("twin", 3), ("single", 1)]);
    });
}

#[test]
fn waiting_dead_letters_of_0_4_are_passed_on_by_two_of_three_nodes() {
    isolated(|| {
        let mut cluster = lay_out(RELEASE_0_4);
        cluster.start_first(2);
        check_flags(&cluster);
        pass(RELEASE_0_4, "data", &cluster, "yard:their_obstacle_goes");
        for queue in ["refused", "unrouted"] {
            await_raised_version(&cluster[0], queue, 2, OLDEST_SERVED);
        }

        cluster.restart(2);
        check_flags(&cluster);
        pass(RELEASE_0_4, "data", &cluster, "yard:a_node_that_was_down");
    });
}

fn check_backup(release: &str, status: i32, line: &str) {
    let mut cluster = setup().lay_out(3);
    use_default_ports(&cluster);
    cluster.start_all();
    extract(release, "backup.tar.xz", &[], &cluster.directory());

    let mut restore = cluster[0].command();
    restore
        .args(["backup", "-n", cluster[0].name(), "restore", "--remote-links"])
        .arg(cluster.directory().join("backup"));
    let output = restore.output().unwrap();
    let printed = [output.stdout.as_slice(), &output.stderr].concat();
    assert!(output.status.code() == Some(status) && String::from_utf8_lossy(&printed).contains(line), "{output:?}");
    // A restore declares the queues anew, and so gives them the default replicas.
    check_contents(release, "backup", Host::Group, &cluster);
}

#[test]
fn a_backup_of_0_3_is_restored_whole() {
    isolated(|| check_backup(RELEASE_0_3, 0, "left behind 0"));
}

#[test]
fn a_backup_of_0_4_is_restored_whole() {
    // Status 1 is that of a warning.
    isolated(|| check_backup(RELEASE_0_4, 1, "13 dead letters had not reached their targets"));
}

#[test]
fn a_backup_of_0_5_is_restored_whole() {
    isolated(|| check_backup(RELEASE_0_5, 1, "13 dead letters had not reached their targets"));
}

#[test]
fn a_backup_of_0_6_is_restored_whole() {
    isolated(|| check_backup(RELEASE_0_6, 1, "13 dead letters had not reached their targets"));
}

#[test]
fn a_backup_of_0_7_is_restored_whole() {
    isolated(|| check_backup(RELEASE_0_7, 1, "13 dead letters had not reached their targets"));
}

#[test]
fn a_backup_of_0_8_is_restored_whole() {
    isolated(|| check_backup(RELEASE_0_8, 1, "13 dead letters had not reached their targets"));
}

#[test]
fn a_backup_of_0_9_is_restored_whole() {
    isolated(|| check_backup(RELEASE_0_9, 1, "13 dead letters had not reached their targets"));
}

#[test]
fn a_backup_of_0_10_is_restored_whole() {
    isolated(|| check_backup(RELEASE_0_10, 1, "13 dead letters had not reached their targets"));
}

/// Starts one of the standby fixture's two clusters, whose ports are the default ones plus `offset`.
fn start_site(release: &str, site: &str, offset: u16) -> Cluster {
    let mut cluster = Setup::new().http().lay_out(1);
    let ports = [(cluster[0].peer_address().port(), PEER_PORTS[0] + offset), (cluster.http_port(0), 15672 + offset)];
    for (drawn, stored) in ports {
        cluster[0].configure(|text| text.replace(&format!("{drawn}\n"), &format!("{stored}\n")));
    }
    cluster[0].set_secret(&format!("secret-of-the-site-{site}"));
    extract(release, "standby.tar.xz", &["--strip-components=1", site], cluster[0].data_dir().parent().unwrap());
    cluster[0].start();
    cluster
}

/// Promotes the standby, which must then have the messages up to `last`.
fn check_promotion(east: &mut Cluster, options: &[&str], last: u32) {
    let standby = |words: &[&str]| east[0].command().args(["standby", "-n", east[0].name()]).args(words).output();
    wait_for("the standby to start", SOON, || standby(&["status"]).unwrap().status.success().then_some(()));
    let output = standby(&[&["promote"], options].concat()).unwrap();
    assert!(output.status.success(), "{output:?}");

    east.wait_ready();
    Pytest::new("released", &format!("sites:{last}")).arg("--ports", east.ports()).pass();
}

fn check_standby_alone(release: &str) {
    check_promotion(&mut start_site(release, "east", 0), &[], 20);
}

fn check_standby_follows(release: &str) {
    let mut west = start_site(release, "west", 1);
    west.wait_ready();
    check_promotion(&mut start_site(release, "east", 0), &["--planned"], 25);
}

#[test]
fn a_standby_of_0_4_is_promoted_alone() {
    isolated(|| check_standby_alone(RELEASE_0_4));
}

#[test]
fn a_standby_of_0_4_goes_on_following() {
    isolated(|| check_standby_follows(RELEASE_0_4));
}

#[test]
fn a_standby_of_0_5_is_promoted_alone() {
    isolated(|| check_standby_alone(RELEASE_0_5));
}

#[test]
fn a_standby_of_0_5_goes_on_following() {
    isolated(|| check_standby_follows(RELEASE_0_5));
}

#[test]
fn a_standby_of_0_6_is_promoted_alone() {
    isolated(|| check_standby_alone(RELEASE_0_6));
}

#[test]
fn a_standby_of_0_6_goes_on_following() {
    isolated(|| check_standby_follows(RELEASE_0_6));
}

#[test]
fn a_standby_of_0_7_is_promoted_alone() {
    isolated(|| check_standby_alone(RELEASE_0_7));
}

#[test]
fn a_standby_of_0_7_goes_on_following() {
    isolated(|| check_standby_follows(RELEASE_0_7));
}

#[test]
fn a_standby_of_0_8_is_promoted_alone() {
    isolated(|| check_standby_alone(RELEASE_0_8));
}

#[test]
fn a_standby_of_0_8_goes_on_following() {
    isolated(|| check_standby_follows(RELEASE_0_8));
}

#[test]
fn a_standby_of_0_9_is_promoted_alone() {
    isolated(|| check_standby_alone(RELEASE_0_9));
}

#[test]
fn a_standby_of_0_9_goes_on_following() {
    isolated(|| check_standby_follows(RELEASE_0_9));
}

#[test]
fn a_standby_of_0_10_is_promoted_alone() {
    isolated(|| check_standby_alone(RELEASE_0_10));
}

#[test]
fn a_standby_of_0_10_goes_on_following() {
    isolated(|| check_standby_follows(RELEASE_0_10));
}
