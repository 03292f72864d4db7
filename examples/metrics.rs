//! Exports Prometheus metrics and raises an alert when a lock is held for too long.
//! Needs `--features metrics`.

use std::time::Duration;

use leasehold::observability::{Alerts, describe_metrics};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // For an HTTP endpoint, call `install` instead.
    let exporter = PrometheusBuilder::new().set_buckets(&[0.01, 0.1, 1.0, 10.0])?.install_recorder()?;
    describe_metrics();

    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let alerts = Alerts::new(|alert| println!("alert: {alert}")).held_longer_than(Duration::from_millis(100));
    let coordinator = leasehold::builder(&url)?.alerts(alerts).connect().await?;

    coordinator.mutex("slow").with(async |_held| sleep(Duration::from_millis(300)).await).await?;

    // Metrics are delivered in the background, so shut down first to flush them.
    coordinator.shutdown(Duration::from_secs(5)).await?;
    print!("{}", exporter.render());
    Ok(())
}
