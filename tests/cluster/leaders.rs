//! Which nodes lead the groups.

use serde_json::Value;
use support::cluster::{Cluster, Shape};

use crate::ONE_AT_A_TIME;

#[tokio::test(flavor = "multi_thread")]
async fn the_survivors_share_the_leaderships_of_a_lost_node() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let mut cluster = Cluster::start(Shape::of(3)).expect("loopback needs nothing special");
    let names: Vec<String> = cluster.members.iter().map(|member| member.name.clone()).collect();
    let led = |view: &Value| {
        let leaders = view["leaders_by_group"].as_object().unwrap();
        [0, 1, 2].map(|node| leaders.values().filter(|leader| **leader == names[node]).count())
    };
    cluster.wait_view("balanced", |view| led(view).iter().all(|groups| *groups >= 85)).await;
    cluster.kill(0);
    cluster.wait_view("led by the survivors", |view| led(view)[1..].iter().sum::<usize>() == 257).await;
    let [_, second, third] = led(&cluster.view().await.unwrap());
    assert!(second.abs_diff(third) < 60, "they lead {second} and {third} groups");
}
