//! Writes are forwarded once, retried only if they had no effect, and never applied twice.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::fake::{CallFault, Cluster, FRESH, WriteFault, id, put, say};
use crate::clock::now_ms;
use crate::conversation::{Action, Command, FrameLocation, Outcome, Put};
use crate::shards::WriteError;
use crate::shards::remote::codec::forward_write;
use crate::shards::remote::transport::Method;
use crate::shards::routing::links::WriteOutcome;
use crate::shards::routing::placement::group_of;

fn is_appended(outcome: &Result<Outcome, WriteError>) -> bool {
    matches!(outcome, Ok(Outcome::Appended { .. }))
}

#[tokio::test(start_paused = true)]
async fn a_follower_sends_writes_to_the_leader() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    assert!(matches!(cluster.node(2).propose(&id, put()).await, Ok(Outcome::Settled { created: true, .. })));
    assert!(is_appended(&cluster.say(3, &id, "hello").await));
    assert_eq!(cluster.group(&id).commands(), 2);
    assert_eq!(cluster.metrics(2).forwarded_requests_total.get(), 1);
    assert_eq!(cluster.metrics(1).served_for_peers_total.get(), 2);
    assert_eq!(cluster.metrics(2).routing_retries_total.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hosts_nothing_finds_the_leader() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.group(&id).is_led_by(3);
    cluster.node(4).propose(&id, put()).await.unwrap();
    let calls = cluster.net.calls(Method::ForwardWrite);
    assert_eq!(calls, 2, "a host that knew, and the leader");
    cluster.node(4).propose(&id, say("again")).await.unwrap();
    assert_eq!(cluster.net.calls(Method::ForwardWrite), calls + 1, "the leader is remembered");
    cluster.group(&id).is_led_by(2);
    cluster.node(4).propose(&id, say("moved")).await.unwrap();
    assert_eq!(cluster.group(&id).commands(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_stale_belief_is_corrected_by_the_node_asked() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.group(&id).is_led_by(3);
    *cluster.replica(2, &id).belief.write() = Some(Some(1));
    assert!(is_appended(&cluster.say(2, &id, "hello").await));
    assert_eq!(cluster.metrics(2).routing_retries_total.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_was_not_sent_is_retried() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    for fault in [CallFault::NotSent, CallFault::Rejected, CallFault::NotSent] {
        cluster.net.faults.lock().push_back((Method::ForwardWrite, fault));
    }
    assert!(is_appended(&cluster.say(2, &id, "hello").await));
    assert_eq!(cluster.group(&id).commands(), 2);
    assert_eq!(cluster.metrics(2).forward_failures_total.get(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_lost_response_is_immediately_an_unknown_outcome() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.net.faults.lock().push_back((Method::ForwardWrite, CallFault::Lost));
    let outcome = cluster.say(2, &id, "hello").await;
    assert!(matches!(outcome, Err(WriteError::UnknownOutcome(_))), "{outcome:?}");
    assert_eq!(cluster.net.calls(Method::ForwardWrite), 1);
    assert_eq!(cluster.group(&id).commands(), 2, "it was applied, once");
    assert_eq!(cluster.metrics(2).unknown_outcomes_total.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_at_the_leader_stays_one() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    for node in [1, 2] {
        cluster.group(&id).faults.lock().push_back(WriteFault::Unknown);
        let outcome = cluster.say(node, &id, "hello").await;
        assert!(matches!(outcome, Err(WriteError::UnknownOutcome(_))), "{outcome:?}");
    }
    assert_eq!(cluster.group(&id).commands(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_steps_down_hands_the_write_on() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.group(&id).faults.lock().extend([WriteFault::NotLeader, WriteFault::NotLeader]);
    assert!(is_appended(&cluster.say(1, &id, "hello").await));
    assert_eq!(cluster.group(&id).commands(), 2);
}

#[tokio::test(start_paused = true)]
async fn wrong_beliefs_about_the_leader_cause_few_calls() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.group(&id).is_led_by(None);
    *cluster.replica(2, &id).belief.write() = Some(Some(3));
    *cluster.replica(3, &id).belief.write() = Some(Some(2));
    let outcome = cluster.say(2, &id, "hello").await;
    assert!(matches!(outcome, Err(WriteError::NotApplied(_))), "{outcome:?}");
    let calls = cluster.net.calls(Method::ForwardWrite);
    assert!((40..120).contains(&calls), "{calls} calls in ten seconds");
    assert_eq!(cluster.group(&id).commands(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_a_leader() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.group(&id).is_led_by(None);
    let group = cluster.group(&id).clone();
    let elect = async {
        sleep(Duration::from_secs(3)).await;
        group.is_led_by(3);
    };
    let (outcome, ()) = tokio::join!(cluster.say(2, &id, "hello"), elect);
    assert!(is_appended(&outcome), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_elected_during_an_attempt_is_tried_immediately() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    // By the seventh attempt the pauses have grown to 200 ms.
    cluster.net.faults.lock().extend([(Method::ForwardWrite, CallFault::NotSent); 7]);
    let attempt = async |number| {
        while cluster.net.calls(Method::ForwardWrite) < number {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let elect = async {
        attempt(6).await;
        cluster.net.held.send_replace(Some(Method::ForwardWrite));
        attempt(7).await;
        cluster.group(&id).is_led_by(3);
        cluster.net.held.send_replace(None);
        Instant::now()
    };
    let (outcome, elected) = tokio::join!(cluster.say(2, &id, "hello"), elect);
    assert!(is_appended(&outcome), "{outcome:?}");
    assert!(elected.elapsed() < Duration::from_millis(50), "{:?}", elected.elapsed());
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_nothing_is_applied() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.group(&id).is_led_by(None);
    let outcome = cluster.say(2, &id, "hello").await;
    assert!(matches!(outcome, Err(WriteError::NotApplied(_))), "{outcome:?}");
    cluster.group(&id).is_led_by(1);
    cluster.net.down.write().insert(1);
    let outcome = cluster.say(2, &id, "hello").await;
    assert!(matches!(outcome, Err(WriteError::NotApplied(_))), "{outcome:?}");
    assert_eq!(cluster.group(&id).commands(), 1);
}

/// "This node does not lead" would send an operator to look for the leader.
#[tokio::test(start_paused = true)]
async fn a_rejection_says_that_the_majority_is_lost() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    let rejection = async |node| cluster.say(node, &id, "hello").await.expect_err("rejected").to_string();
    let lost = "a majority of the group's nodes is out of reach";
    cluster.replica(1, &id).cut_off.store(true, Ordering::Relaxed);
    assert_eq!([rejection(1).await, rejection(2).await], [lost, lost], "the leader knows");
    cluster.group(&id).is_led_by(None);
    assert_eq!(rejection(2).await, "its group has no leader");
    cluster.replica(2, &id).cut_off.store(true, Ordering::Relaxed);
    assert_eq!(rejection(2).await, lost);
    let read = cluster.node(2).version(&id, FRESH).await.expect_err("rejected");
    assert_eq!(read.to_string(), lost);
}

#[tokio::test(start_paused = true)]
async fn a_write_without_a_response_has_an_unknown_outcome() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    for node in [1, 2] {
        cluster.group(&id).faults.lock().push_back(WriteFault::Hangs);
        let outcome = cluster.say(node, &id, "hello").await;
        assert!(matches!(outcome, Err(WriteError::UnknownOutcome(_))), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_proposes_nothing_that_replicas_could_not_read() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    let invalid = Action::Put(Put { trigger_ratio: Some(2.0), ..Put::default() });
    let outcome = cluster.node(1).propose(&id, invalid).await;
    assert!(matches!(outcome, Err(WriteError::Undecodable(_))), "{outcome:?}");
    assert_eq!(cluster.group(&id).commands(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_full_leader_is_not_asked_again() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    *cluster.local(1).full.write() = true;
    for node in [1, 2] {
        let outcome = cluster.say(node, &id, "hello").await;
        assert!(matches!(outcome, Err(WriteError::Full)), "{outcome:?}");
    }
    assert_eq!(cluster.net.calls(Method::ForwardWrite), 1);
    // A follower without disk space still forwards writes.
    *cluster.local(1).full.write() = false;
    *cluster.local(2).full.write() = true;
    assert!(is_appended(&cluster.say(2, &id, "hello").await));
}

#[tokio::test(start_paused = true)]
async fn draining_rejects_clients_but_serves_nodes() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.node(1).reject_writes(true);
    assert!(matches!(cluster.say(1, &id, "hello").await, Err(WriteError::Draining)));
    assert!(is_appended(&cluster.say(2, &id, "hello").await));
    assert!(cluster.node(1).version(&id, FRESH).await.unwrap().is_some());
}

/// The node asked never forwards a request again.
#[tokio::test(start_paused = true)]
async fn nothing_is_forwarded_twice() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    let command = Command::new(id.clone(), now_ms(), put()).encode();
    let body = forward_write(group_of(&id), &command).concat();
    let response = cluster.node(2).serve(Method::ForwardWrite as u16, body.into()).await.unwrap();
    assert_eq!(WriteOutcome::decode(response), Ok(WriteOutcome::NotLeader(Some(1))));
    assert_eq!(cluster.net.calls(Method::ForwardWrite), 0);
}

#[tokio::test(start_paused = true)]
async fn invalid_commands_stay_out_of_the_log() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    let command = Command::new(id.clone(), now_ms(), put()).encode();
    let group = group_of(&id);
    let serve = async |group, command: &[u8]| {
        let body = forward_write(group, &command.to_vec().into()).concat();
        cluster.node(1).serve(Method::ForwardWrite as u16, body.into()).await
    };
    assert!(serve(group, &command[..command.len() - 1]).await.is_err());
    assert!(serve((group + 1) % 256, &command).await.is_err());
    assert!(cluster.node(1).serve(31, command.clone()).await.is_err());
    assert_eq!(cluster.group(&id).commands(), 0);
    assert!(Command::decode(command.clone(), FrameLocation::default()).is_ok());
    assert!(serve(group, &command).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn forwarded_commands_with_a_wrong_time_stay_out_of_the_log() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    for time_ms in [now_ms() - 3_600_000, now_ms() + 3_600_000] {
        let command = Command::new(id.clone(), time_ms, put()).encode();
        let body = forward_write(group_of(&id), &command).concat();
        let response = cluster.node(1).serve(Method::ForwardWrite as u16, body.into()).await.unwrap();
        assert!(matches!(WriteOutcome::decode(response), Ok(WriteOutcome::NotApplied(_))));
    }
    assert_eq!(cluster.group(&id).commands(), 0);
}
