//! Verification coalescer: sends one request to the verifier for all clients that wait for the same
//! result.
//!
//! A result is valid only for connections that were opened before the request was sent. A client
//! that connects while a request is in flight therefore waits for the next one, so a thousand
//! released clients cost two or three requests. A positive result stays valid for connections that
//! are older than the request, because they end with their server if the lease ends.

use crate::{VERIFY_TIMEOUT, Verifier};
use sempre_model::{Generation, MemberId};
use std::{collections::HashMap, sync::Arc};
use tokio::{
    sync::{mpsc, oneshot},
    task::{Id, JoinSet},
    time::Instant,
};

/// Capacity of the request queue. Senders wait when it is full.
const QUEUE: usize = 256;

/// The primary, and whether the connections are for replays.
type Key = (MemberId, Generation, bool);

struct Request {
    key: Key,
    /// A time at which the server connection already existed.
    made: Instant,
    answer: oneshot::Sender<bool>,
}

/// A verification in flight.
struct Verification {
    asked: Instant,
    waiting: Vec<oneshot::Sender<bool>>,
}

/// Merges concurrent verifications of the same primary into one request.
#[derive(Clone)]
pub struct VerifyCoalescer {
    requests: mpsc::Sender<Request>,
}

impl VerifyCoalescer {
    /// Starts the coalescer. Its task ends when the last clone is dropped.
    pub fn start(verifier: Arc<dyn Verifier>) -> Self {
        let (requests, queue) = mpsc::channel(QUEUE);
        tokio::spawn(Worker::new(verifier).run(queue));
        Self { requests }
    }

    /// Verifies the primary for a connection that was opened no later than `made`.
    pub async fn verify(&self, member: &MemberId, generation: Generation, made: Instant) -> bool {
        self.verify_for(false, member, generation, made).await
    }

    /// Like [`Self::verify`]. A connection for a replay does not wait at the barrier.
    pub async fn verify_for(
        &self,
        is_replay: bool,
        member: &MemberId,
        generation: Generation,
        made: Instant,
    ) -> bool {
        let (answer, answered) = oneshot::channel();
        let request = Request { key: (member.clone(), generation, is_replay), made, answer };
        self.requests.send(request).await.is_ok() && answered.await.unwrap_or(false)
    }
}

struct Worker {
    verifier: Arc<dyn Verifier>,
    asking: JoinSet<bool>,
    keys: HashMap<Id, Key>,
    /// The verifications in flight.
    asked: HashMap<Key, Verification>,
    /// Clients that wait for the next verification. Bounded by the router's connection limit.
    next: HashMap<Key, Vec<oneshot::Sender<bool>>>,
    /// The latest positive result, and when it was requested.
    confirmed: Option<(Key, Instant)>,
}

impl Worker {
    fn new(verifier: Arc<dyn Verifier>) -> Self {
        Self {
            verifier,
            asking: JoinSet::new(),
            keys: HashMap::new(),
            asked: HashMap::new(),
            next: HashMap::new(),
            confirmed: None,
        }
    }

    async fn run(mut self, mut queue: mpsc::Receiver<Request>) {
        loop {
            tokio::select! {
                request = queue.recv() => match request {
                    Some(request) => self.take(request),
                    None => return,
                },
                Some(done) = self.asking.join_next_with_id() => match done {
                    Ok((id, holds)) => self.answer(id, holds),
                    // A panic in the verifier counts as a negative result.
                    Err(error) => self.answer(error.id(), false),
                },
            }
        }
    }

    fn take(&mut self, Request { key, made, answer }: Request) {
        let confirmed = self.confirmed.as_ref();
        if confirmed.is_some_and(|(known, asked)| *known == key && made <= *asked) {
            // An error means that the client has disconnected.
            let _ = answer.send(true);
            return;
        }
        match self.asked.get_mut(&key) {
            None => self.ask(key, vec![answer]),
            Some(verification) if made <= verification.asked => verification.waiting.push(answer),
            Some(_) => self.next.entry(key).or_default().push(answer),
        }
    }

    fn ask(&mut self, key: Key, waiting: Vec<oneshot::Sender<bool>>) {
        let asked = Instant::now();
        let verifier = self.verifier.clone();
        let (member, generation, is_replay) = key.clone();
        let task = self.asking.spawn(async move {
            let answer = match is_replay {
                true => verifier.verify_replay(&member, generation),
                false => verifier.verify(&member, generation),
            };
            tokio::time::timeout(VERIFY_TIMEOUT, answer).await.unwrap_or(false)
        });
        self.keys.insert(task.id(), key.clone());
        self.asked.insert(key, Verification { asked, waiting });
    }

    fn answer(&mut self, id: Id, holds: bool) {
        let Some(key) = self.keys.remove(&id) else { return };
        if let Some(Verification { asked, waiting }) = self.asked.remove(&key) {
            if holds {
                self.confirmed = Some((key.clone(), asked));
            }
            for waiting in waiting {
                let _ = waiting.send(holds);
            }
        }
        if let Some(waiting) = self.next.remove(&key) {
            self.ask(key, waiting);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use tokio::sync::Semaphore;

    struct Slow {
        questions: AtomicUsize,
        allowed: Semaphore,
    }

    #[async_trait::async_trait]
    impl Verifier for Slow {
        async fn verify(&self, _: &MemberId, generation: Generation) -> bool {
            self.questions.fetch_add(1, SeqCst);
            self.allowed.acquire().await.unwrap().forget();
            assert!(generation.0 != 9, "a verifier that panics");
            true
        }
    }

    #[tokio::test]
    async fn connection_opened_during_verification_waits_for_the_next() {
        let slow = Arc::new(Slow { questions: AtomicUsize::new(0), allowed: Semaphore::new(0) });
        let coalescer = VerifyCoalescer::start(slow.clone());
        let member = MemberId::new("a").unwrap();
        let ask = |generation: u64| {
            let (coalescer, member) = (coalescer.clone(), member.clone());
            let generation = Generation(generation);
            tokio::spawn(async move { coalescer.verify(&member, generation, Instant::now()).await })
        };
        let first = ask(1);
        while slow.questions.load(SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let later: Vec<_> = (0..50).map(|_| ask(1)).collect();
        slow.allowed.add_permits(1);
        assert!(first.await.unwrap());
        slow.allowed.add_permits(100);
        for one in later {
            assert!(one.await.unwrap());
        }
        let questions = slow.questions.load(SeqCst);
        assert!((2..51).contains(&questions), "{questions}");
        assert!(!ask(9).await.unwrap());
        assert!(ask(2).await.unwrap(), "the coalescer continues after a panic");
    }

    #[tokio::test]
    async fn one_verification_covers_all_older_connections() {
        let slow = Arc::new(Slow { questions: AtomicUsize::new(0), allowed: Semaphore::new(1) });
        let coalescer = VerifyCoalescer::start(slow.clone());
        let (member, made) = (MemberId::new("a").unwrap(), Instant::now());
        let ask = || coalescer.verify(&member, Generation(1), made);
        let answers = futures_util::future::join_all((0..50).map(|_| ask())).await;
        assert!(answers.into_iter().all(|holds| holds));
        assert!(ask().await, "the result also applies to later requests");
        assert_eq!(slow.questions.load(SeqCst), 1);
        slow.allowed.add_permits(1);
        assert!(coalescer.verify(&member, Generation(1), Instant::now()).await);
        assert_eq!(slow.questions.load(SeqCst), 2);
    }
}
