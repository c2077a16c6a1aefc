//! Coalesces concurrent requests and caches the result, like Go's `singleflight`.
//!
//! At most one computation runs at a time, so the work does not grow with the number of callers.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

/// A cached result that concurrent callers share.
#[derive(Clone)]
pub struct SingleFlight<T> {
    age_max: Duration,
    cached: Arc<Mutex<Option<Cached<T>>>>,
}

struct Cached<T> {
    started: Instant,
    finished: Instant,
    value: T,
}

impl<T: Clone + Send + 'static> SingleFlight<T> {
    /// Caches results for `age_max`. With zero, only callers that wait at the same time share a result.
    pub fn new(age_max: Duration) -> SingleFlight<T> {
        SingleFlight { age_max, cached: Arc::default() }
    }

    /// Returns the cached result if it is recent or its computation started after this call; otherwise runs `compute`. All
    /// callers block until `compute` finishes, so it needs a timeout if it contacts other nodes.
    pub async fn get<E: Send + 'static>(
        &self,
        compute: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E> {
        let requested = Instant::now();
        let mut cached = self.cached.clone().lock_owned().await;
        if let Some(cached) = &*cached
            && (cached.started > requested || cached.finished.elapsed() < self.age_max)
        {
            return Ok(cached.value.clone());
        }
        // Spawned so that it survives cancellation. Otherwise callers that disconnect would keep restarting the work.
        let computing = tokio::spawn(async move {
            let started = Instant::now();
            let value = compute.await?;
            *cached = Some(Cached { started, finished: Instant::now(), value: value.clone() });
            Ok(value)
        });
        computing.await.expect("the computation does not panic")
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
    async fn count(calls: Arc<AtomicU64>) -> Result<u64, Infallible> {
        tokio::task::yield_now().await;
        Ok(calls.fetch_add(1, Ordering::Relaxed) + 1)
    }

    #[tokio::test]
    async fn result_is_cached_while_recent() {
        for (age_max, expected) in [(HOUR, 1), (Duration::ZERO, 50)] {
            let (flight, calls) = (SingleFlight::new(age_max), Arc::default());
            for _ in 0..50 {
                assert!(flight.get(count(Arc::clone(&calls))).await.is_ok());
            }
            assert_eq!(calls.load(Ordering::Relaxed), expected);
        }
    }

    #[tokio::test]
    async fn concurrent_callers_share_next_result() {
        let (flight, calls) = (SingleFlight::new(Duration::ZERO), Arc::new(AtomicU64::new(0)));
        let (begin, started) = oneshot::channel();
        let (end, finished) = oneshot::channel::<()>();
        let slow = flight.clone();
        let first = tokio::spawn(async move {
            let computing = async move {
                begin.send(()).unwrap();
                finished.await.unwrap();
                Ok::<u64, Infallible>(0)
            };
            slow.get(computing).await
        });
        started.await.unwrap();
        let (mut others, requested) = (JoinSet::new(), Arc::new(AtomicU64::new(0)));
        for _ in 0..20 {
            let (flight, calls, requested) = (flight.clone(), calls.clone(), requested.clone());
            others.spawn(async move {
                requested.fetch_add(1, Ordering::Relaxed);
                flight.get(count(calls)).await
            });
        }
        while requested.load(Ordering::Relaxed) < 20 {
            tokio::task::yield_now().await;
        }
        end.send(()).unwrap();
        assert_eq!(first.await.unwrap(), Ok(0));
        assert_eq!(others.join_all().await, [Ok(1); 20]);
    }

    #[tokio::test]
    async fn cancelled_caller_does_not_abort_computation() {
        let (flight, calls) = (SingleFlight::new(HOUR), Arc::new(AtomicU64::new(0)));
        let (begin, started) = oneshot::channel();
        let (end, finished) = oneshot::channel::<()>();
        let computing = async move {
            begin.send(()).unwrap();
            finished.await.unwrap();
            Ok::<u64, Infallible>(7)
        };
        tokio::select! {
            _ = flight.get(computing) => panic!("it cannot end yet"),
            started = started => started.unwrap(),
        }
        end.send(()).unwrap();
        assert_eq!(flight.get(count(calls)).await, Ok(7));
    }

    #[tokio::test]
    async fn error_is_not_cached() {
        let flight = SingleFlight::new(HOUR);
        assert_eq!(flight.get(async { Err("no") }).await, Err("no"));
        assert_eq!(flight.get(async { Ok::<u64, &str>(7) }).await, Ok(7));
        assert_eq!(flight.get(async { Err("no") }).await, Ok(7));
    }
}
