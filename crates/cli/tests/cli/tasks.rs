//! `althing task`, on the records of a program.

use std::time::Duration;

use althing::Althing;
use althing::tasks::{Flow, Task};
use althing::work::{Failure, Worker};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::support::{Site, code, stderr};

#[derive(Serialize, Deserialize)]
pub(crate) struct Power {
    pub(crate) exponent: u32,
}

impl Task for Power {
    const NAME: &str = "power";
}

#[tokio::test]
async fn a_record_is_shown_and_a_flow_is_cancelled_by_its_id() -> Result<(), althing::Error> {
    let site = Site::new();
    let althing = Althing::connect(&format!("sqlite:{}", site.path("engine.db").display())).await?;
    let tasks = althing.tasks("numbers");
    tasks.send(&Power { exponent: 100 }).id("big").submit(Duration::from_hours(1)).await?;
    assert_eq!(site.json("task show big")["state"], json!("waiting"));

    let power = async |task: Power| Ok::<_, Failure>(1_u128 << task.exponent);
    tasks.handlers(()).on(power).until_idle(Duration::ZERO).run(Worker::new(1)).await?;
    let exact = (1_u128 << 100).to_string();
    assert!(
        site.prints("task show big")
            .contains(&format!("state\tdone\nprogress\t-\nresult\t{exact}\n"))
    );
    assert!(site.prints("task show big -o json").contains(&format!(r#""result":{exact},"#)));

    Flow::from(tasks.call(&Power { exponent: 1 })).id("big").submit(&althing).await?;
    let ambiguous = site.feed("task cancel big", "");
    assert_eq!(code(&ambiguous), Some(2));
    assert!(stderr(&ambiguous).contains("`--flow` or `--task power`"), "{ambiguous:?}");
    site.prints("task cancel big --flow");
    assert_eq!(site.json("task show big --flow")["state"], json!("cancelled"));

    for line in ["task cancel big --task power", "task show small"] {
        assert_eq!(code(&site.feed(line, "")), Some(3), "{line}");
    }
    Ok(())
}
