//! A snapshot of metric families, which `prometheus_client` encodes.
//!
//! Workers count in memory of their own, so the values are collected for each scrape instead of
//! living in a registry.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use ringhold_node::telemetry::Distribution;

/// The upper bounds of histogram buckets, in seconds.
const BOUNDS: [f64; 19] = [
    1e-5,
    2.5e-5,
    5e-5,
    1e-4,
    2.5e-4,
    5e-4,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    f64::INFINITY,
];

#[derive(Debug, Default)]
pub(super) struct Families(Vec<Family>);

#[derive(Debug)]
pub(super) struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Vec<(&'static str, String)>, Value)>,
}

#[derive(Debug)]
pub(super) enum Value {
    Integer(u64),
    Real(f64),
    Histogram(Box<Distribution>),
}

impl Families {
    /// Adds a counter. Names lack the `ringhold_` prefix and the `_total` suffix.
    pub(super) fn counter(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.0.push_mut(Family { name, help, kind: MetricType::Counter, samples: Vec::new() })
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.0.push_mut(Family { name, help, kind: MetricType::Gauge, samples: Vec::new() })
    }

    pub(super) fn histogram(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.0.push_mut(Family { name, help, kind: MetricType::Histogram, samples: Vec::new() })
    }
}

impl Family {
    /// Adds the sample without labels.
    pub(super) fn set(&mut self, value: impl Into<Value>) {
        self.with(&[], value);
    }

    /// Adds the sample without labels if this node knows its value.
    pub(super) fn set_known(&mut self, value: Option<impl Into<Value>>) {
        value.into_iter().for_each(|value| self.set(value));
    }

    /// Adds a sample with labels.
    pub(super) fn with(
        &mut self,
        labels: &[(&'static str, &str)],
        value: impl Into<Value>,
    ) -> &mut Self {
        let labels = labels.iter().map(|&(name, text)| (name, text.to_owned())).collect();
        self.samples.push((labels, value.into()));
        self
    }
}

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Family { name, help, kind, samples } in &self.0 {
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, value) in samples {
                value.encode(*kind, family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, kind: MetricType, mut out: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Integer(value) if kind == MetricType::Gauge => out.encode_gauge(value),
            Self::Real(value) if kind == MetricType::Gauge => out.encode_gauge(value),
            Self::Integer(value) => out.encode_counter::<NoLabelSet, _, u64>(value, None),
            Self::Real(value) => out.encode_counter::<NoLabelSet, _, u64>(value, None),
            Self::Histogram(times) => {
                let mut buckets = BOUNDS.map(|bound| (bound, 0));
                for (duration, count) in times.buckets() {
                    buckets[BOUNDS.partition_point(|it| *it < duration.as_secs_f64())].1 += count;
                }
                let sum = times.sum().as_secs_f64();
                out.encode_histogram::<NoLabelSet>(sum, times.count(), &buckets, None)
            }
        }
    }
}

impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self::Integer(value)
    }
}

impl From<usize> for Value {
    fn from(value: usize) -> Self {
        Self::Integer(value as u64)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self::Real(value)
    }
}

impl From<Distribution> for Value {
    fn from(value: Distribution) -> Self {
        Self::Histogram(Box::new(value))
    }
}
