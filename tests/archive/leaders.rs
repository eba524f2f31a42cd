//! The archive of a cluster: the leader of each group writes it, and continues at the watermark of the
//! previous leader.

use support::postgres::Postgres;
use support::{create_conversations, cycles, until};

use crate::world::{archiving_cluster, fastpaca, lag};

#[tokio::test(flavor = "multi_thread")]
async fn leaders_change_while_they_write() {
    let Some(postgres) = Postgres::start() else { return };
    let Some((mut cluster, clients)) = archiving_cluster(&postgres, 3, &[]) else { return };
    let ids = create_conversations(&clients[0], "led", 24).await;
    for cycle in 0..cycles(2) as usize {
        let dead = cycle % 3;
        let client = &clients[(cycle + 1) % 3];
        for n in 0..6 {
            if n == 3 {
                cluster.kill(dead);
            }
            for id in &ids {
                // Its leader may have been killed.
                let text = format!("{cycle}.{n}");
                until("an append is taken", async || client.append(id, &text).await.status == 201).await;
            }
        }
        cluster.spawn(dead);
        cluster.wait_ready();
    }
    until("the archive catches up", async || lag(&clients[0]).await == 0).await;
    let node = format!("http://{}", cluster.addresses().all()[0]);
    let verified = fastpaca(&["archive", "verify", "--url", &node], &postgres.url());
    assert!(verified.status.success(), "{verified:?}");
}
