//! The waits of Lock and Election.

use super::*;

fn wait(node: &mut Node, key: &str, after: Revision) -> (Id, Arc<AtomicBool>) {
    let (id, fired) = (next_id(&node.engine.last_id), Arc::new(AtomicBool::new(false)));
    let flag = fired.clone();
    let then = Box::new(move || flag.store(true, Ordering::SeqCst));
    let input = Input::Wait(id, Keys::one(bytes(key)), after, then);
    node.engine.take(input, node.now);
    node.settle();
    (id, fired)
}

fn has_fired(wait: &(Id, Arc<AtomicBool>)) -> bool {
    wait.1.load(Ordering::SeqCst)
}

#[test]
fn a_wait_fires_for_a_later_change_of_its_keys_unless_it_is_dropped() {
    let mut node = Node::new();
    let written = node.put("k", "v");
    assert!(has_fired(&wait(&mut node, "k", written - 1)));
    let afters = [written, written, written + 2];
    let [kept, dropped, ahead] = afters.map(|after| wait(&mut node, "k", after));
    node.engine.take(Input::StopWaiting(dropped.0), node.now);
    node.put("other", "v");
    node.settle();
    assert!(!has_fired(&kept));
    node.transact(vec![delete("k")]);
    node.settle();
    assert!(has_fired(&kept) && !has_fired(&dropped) && !has_fired(&ahead));
}

#[test]
fn a_wait_fires_on_a_quiet_node_that_has_stopped_following() {
    let mut node = Node::new();
    let written = node.put("k", "v");
    let (id, _) = wait(&mut node, "k", written);
    node.engine.take(Input::StopWaiting(id), node.now);
    node.settle();
    assert!(has_fired(&wait(&mut node, "k", written - 1)));
}

#[test]
fn a_wait_fires_if_its_change_has_left_the_history() {
    let mut node = Node::with(1 << 20, 6);
    let written = node.put("k", "v");
    for _ in 0..4 {
        node.put("large", vec![0; 400_000]);
    }
    assert!(has_fired(&wait(&mut node, "k", written - 1)));
    assert!(!has_fired(&wait(&mut node, "k", written)));
}

#[test]
fn a_change_reaches_all_waits_and_watches_of_its_key_in_any_order_of_creation() {
    // Each bit says whether a listener is a wait.
    for waits in 0..8_usize {
        let mut node = Node::new();
        let fired = Arc::new(AtomicUsize::new(0));
        let mut peers = Vec::new();
        for bit in [1, 2, 4] {
            if waits & bit == 0 {
                peers.push(node.watch(range("k", "l", 0)));
                continue;
            }
            let fired = fired.clone();
            let then = Box::new(move || _ = fired.fetch_add(bit, Ordering::SeqCst));
            let id = next_id(&node.engine.last_id);
            let input = Input::Wait(id, Keys::prefix("k"), node.revision(), then);
            node.engine.take(input, node.now);
            node.settle();
        }
        let written = ["k1", "k2"].map(|name| node.put(name, "v"));
        node.settle();
        let rule = format!("a change must reach every listener; waits: {waits:03b}");
        assert_eq!(fired.load(Ordering::SeqCst), waits, "{rule}");
        for peer in peers {
            assert_eq!(peer.revisions(), written, "{rule}");
        }
    }
}
