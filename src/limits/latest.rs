//! Coalesces concurrent requests and caches the result, like Go's `singleflight`.
//!
//! At most one computation runs at a time, so the work does not grow with the number of callers.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

/// A cached result that concurrent callers share.
#[derive(Clone)]
pub struct Latest<T> {
    age_max: Duration,
    made: Arc<Mutex<Option<Made<T>>>>,
}

struct Made<T> {
    begun: Instant,
    ended: Instant,
    answer: T,
}

impl<T: Clone + Send + 'static> Latest<T> {
    /// Caches results for `age_max`. With zero, only callers that wait at the same time share a result.
    pub fn new(age_max: Duration) -> Latest<T> {
        Latest { age_max, made: Arc::default() }
    }

    /// Returns the cached result if it is recent or its computation started after this call; otherwise runs `make`. All
    /// callers block until `make` finishes, so it needs a timeout if it contacts other nodes.
    pub async fn get<E: Send + 'static>(
        &self,
        make: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E> {
        let asked = Instant::now();
        let mut made = self.made.clone().lock_owned().await;
        if let Some(made) = &*made
            && (made.begun > asked || made.ended.elapsed() < self.age_max)
        {
            return Ok(made.answer.clone());
        }
        // Spawned so that it survives cancellation. Otherwise callers that disconnect would keep restarting the work.
        let making = tokio::spawn(async move {
            let begun = Instant::now();
            let answer = make.await?;
            *made = Some(Made { begun, ended: Instant::now(), answer: answer.clone() });
            Ok(answer)
        });
        making.await.expect("the computation does not panic")
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::sync::oneshot;
    use tokio::task::JoinSet;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Increments the counter and returns its new value.
    async fn count(made: Arc<AtomicU64>) -> Result<u64, Infallible> {
        tokio::task::yield_now().await;
        Ok(made.fetch_add(1, Ordering::Relaxed) + 1)
    }

    #[tokio::test]
    async fn result_is_cached_while_recent() {
        for (age_max, expected) in [(HOUR, 1), (Duration::ZERO, 50)] {
            let (latest, made) = (Latest::new(age_max), Arc::default());
            for _ in 0..50 {
                assert!(latest.get(count(Arc::clone(&made))).await.is_ok());
            }
            assert_eq!(made.load(Ordering::Relaxed), expected);
        }
    }

    #[tokio::test]
    async fn concurrent_callers_share_next_result() {
        let (latest, made) = (Latest::new(Duration::ZERO), Arc::new(AtomicU64::new(0)));
        let (begin, begun) = oneshot::channel();
        let (end, ended) = oneshot::channel::<()>();
        let slow = latest.clone();
        let first = tokio::spawn(async move {
            let making = async move {
                begin.send(()).unwrap();
                ended.await.unwrap();
                Ok::<u64, Infallible>(0)
            };
            slow.get(making).await
        });
        begun.await.unwrap();
        let (mut others, asked) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
        for _ in 0..20 {
            let (latest, made, asked) = (latest.clone(), made.clone(), asked.clone());
            others.spawn(async move {
                asked.fetch_add(1, Ordering::Relaxed);
                latest.get(count(made)).await
            });
        }
        while asked.load(Ordering::Relaxed) < 20 {
            tokio::task::yield_now().await;
        }
        end.send(()).unwrap();
        assert_eq!(first.await.unwrap(), Ok(0));
        assert_eq!(others.join_all().await, [Ok(1); 20]);
    }

    #[tokio::test]
    async fn cancelled_caller_does_not_abort_computation() {
        let (latest, made) = (Latest::new(HOUR), Arc::new(AtomicU64::new(0)));
        let (begin, begun) = oneshot::channel();
        let (end, ended) = oneshot::channel::<()>();
        let making = async move {
            begin.send(()).unwrap();
            ended.await.unwrap();
            Ok::<u64, Infallible>(7)
        };
        tokio::select! {
            _ = latest.get(making) => panic!("it cannot end yet"),
            begun = begun => begun.unwrap(),
        }
        end.send(()).unwrap();
        assert_eq!(latest.get(count(made)).await, Ok(7));
    }

    #[tokio::test]
    async fn error_is_not_cached() {
        let latest = Latest::new(HOUR);
        assert_eq!(latest.get(async { Err("no") }).await, Err("no"));
        assert_eq!(latest.get(async { Ok::<u64, &str>(7) }).await, Ok(7));
        assert_eq!(latest.get(async { Err("no") }).await, Ok(7));
    }
}
