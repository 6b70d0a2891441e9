//! Reads from `scontrol --details show job` what a job has on each of its nodes.

use regex_lite::Regex;

/// What a job has on each of some nodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NodeResources {
    /// Their names in Slurm's short form, as in `n[1-2]`.
    pub(super) nodes: String,
    pub(super) cores: u32,
    /// Zero if Slurm does not count memory.
    pub(super) mebibytes: u64,
    /// GPUs and the like, as `--gres` takes them.
    pub(super) devices: Vec<String>,
}

/// Returns the grants of `job`. The listing of an array or of a heterogeneous job has other jobs
/// too.
pub(super) fn parse_job_listing(listing: &str, job: &str) -> Vec<NodeResources> {
    let title = format!("JobId={job} ");
    let record = listing.lines().skip_while(|line| !line.starts_with(&title)).skip(1);
    record.take_while(|line| !line.starts_with("JobId=")).filter_map(parse_node_line).collect()
}

fn parse_node_line(line: &str) -> Option<NodeResources> {
    let field = |name| line.split_whitespace().find_map(|field| field.strip_prefix(name));
    let nodes = field("Nodes=")?.to_owned();
    let cores = field("CPU_IDs=")?.split(',').map(range_length).sum::<Option<u32>>()?;
    let mebibytes = field("Mem=").and_then(|size| size.parse().ok()).unwrap_or(0);

    let device = Regex::new(r"([^,()]+:\d+)\(IDX:").expect("it is valid");
    let devices = device.captures_iter(field("GRES=").unwrap_or_default());
    let devices = devices.map(|found| found[1].to_owned()).collect();
    Some(NodeResources { nodes, cores, mebibytes, devices })
}

/// Reads `4-7` as 4.
fn range_length(range: &str) -> Option<u32> {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    Some(last.parse::<u32>().ok()?.checked_sub(first.parse().ok()?)? + 1)
}

#[test]
fn each_node_of_the_job_has_its_own_grant() {
    let listing = "\
JobId=17 ArrayJobId=1 ArrayTaskId=1 JobName=sweep
     Nodes=other CPU_IDs=0 Mem=1 GRES=

JobId=1 ArrayJobId=1 ArrayTaskId=2 JobName=sweep
   NumNodes=3 NumCPUs=13 NumTasks=3
     Nodes=n[1-2] CPU_IDs=0-3,8,10 Mem=200 GRES=gpu:a100:2(IDX:0,2),gpu:t4:1(IDX:3)
     Nodes=n3 CPU_IDs=5 Mem=0 GRES=

JobId=18 ArrayJobId=1 ArrayTaskId=3 JobName=sweep
     Nodes=other CPU_IDs=0 Mem=1 GRES=";
    let devices = vec!["gpu:a100:2".to_owned(), "gpu:t4:1".to_owned()];
    let first = NodeResources { nodes: "n[1-2]".into(), cores: 6, mebibytes: 200, devices };
    let second = NodeResources { nodes: "n3".into(), cores: 1, mebibytes: 0, devices: Vec::new() };
    assert_eq!(parse_job_listing(listing, "1"), [first, second]);
}
