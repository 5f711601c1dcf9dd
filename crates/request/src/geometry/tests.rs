//! Tests of geohashes and distances.

use ringhold_types::prng::Prng;

use super::{Area, LATITUDE_MAX, Position, Shape};

#[test]
fn scores_hashes_and_distances_are_those_of_redis() {
    let [palermo, catania] = [(13.361_389, 38.115_556), (15.087_269, 37.502_669)]
        .map(|(longitude, latitude)| Position::new(longitude, latitude).unwrap().score());
    assert_eq!([palermo, catania], [3_479_099_956_230_698, 3_479_447_370_796_909]);
    let [palermo, catania] = [palermo, catania].map(|it| Position::of_score(it as f64));
    assert_eq!(&palermo.geohash(), b"sqc8b49rny0");
    assert_eq!(format!("{:.4}", palermo.distance_m(catania)), "166274.1516");
    assert_eq!(Position::new(180.0, LATITUDE_MAX).unwrap().score(), 3 << 52);
}

#[test]
fn ranges_cover_every_position_of_an_area_even_at_the_poles_and_the_antimeridian() {
    let (mut random, mut inside_count) = (Prng::new(1), 0);
    let mut between = |max: f64| (random.below(2_000_001) as f64 / 1e6 - 1.0) * max;
    for _ in 0..4000 {
        let clamped = |longitude: f64, latitude: f64| Position {
            longitude: (longitude + 540.0).rem_euclid(360.0) - 180.0,
            latitude: latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX),
        };
        let center = clamped(between(200.0).clamp(-180.0, 180.0), between(95.0));
        let size_m = 10_f64.powf(4.0 + between(3.6));
        let boxed = Shape::Box { width_m: size_m, height_m: size_m * (1.0 + between(0.9)) };
        for shape in [Shape::Circle { radius_m: size_m }, boxed] {
            let (area, degrees) = (Area { center, shape }, size_m / 100_000.0);
            let ranges = area.score_ranges();
            assert!(ranges.len() <= 17 && ranges.is_sorted_by(|one, next| one.end <= next.start));
            for _ in 0..20 {
                let score = clamped(
                    center.longitude + between(4.0 * degrees),
                    center.latitude + between(degrees),
                )
                .score();
                if area.distance_m(Position::of_score(score as f64)).is_some() {
                    inside_count += 1;
                    assert!(ranges.iter().any(|it| it.contains(&score)), "{area:?} {score}");
                }
            }
        }
    }
    assert!(inside_count > 20_000, "{inside_count}");
}
