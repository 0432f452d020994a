//! Checks that `docs/reference/admin.md` matches the types of the admin API.

use std::collections::BTreeSet;

use kvasir_admin_api::problem::code;
use kvasir_admin_api::routes::{ROUTES, RouteAccess};
use kvasir_admin_api::{
    Activity, InitRequest, KeyOwners, OperationPlan, OperationRequest, OperationStatus, Probe,
    RepairStatus, ReplicaRead, Status, Top, Whoami,
};

const PAGE: &str = include_str!("../../../docs/reference/admin.md");

/// Returns the rows, as trimmed cells, of the tables whose header begins with `first_cell`.
fn rows(first_cell: &str) -> Vec<Vec<&'static str>> {
    let cells = |line: &'static str| -> Vec<&str> {
        line.trim_matches('|').split('|').map(str::trim).collect()
    };
    let mut found = Vec::new();
    let mut lines = PAGE.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('|') && cells(line)[0] == first_cell {
            let body = lines.by_ref().skip(1).take_while(|line| line.starts_with('|'));
            found.extend(body.map(cells));
        }
    }
    found
}

/// Returns the JSON blocks of the page.
fn examples() -> Vec<String> {
    let blocks = PAGE.split("```json\n").skip(1);
    blocks.map(|block| block.split("```").next().unwrap_or_default().to_owned()).collect()
}

fn example<T: serde::de::DeserializeOwned>(marker: &str) -> T {
    let node = "0b3f6c1e-6a52-4d0e-8a43-5f6e2d1c7b90";
    let found = examples().into_iter().find(|block| block.contains(marker)).expect(marker);
    let json = found
        .replace("7c1d...", node)
        .replace("0b3f...", node)
        .replace("5d9c2b1a-...", node)
        .replace("9f2c...", "9f2c");
    serde_json::from_str(&json).unwrap_or_else(|error| panic!("{marker}: {error}\n{json}"))
}

#[test]
fn admin_routes_are_documented_with_their_access_rule() {
    let listed: BTreeSet<(String, String, bool)> = rows("route")
        .into_iter()
        .map(|row| {
            let implemented = !row[2].contains("501");
            (row[0].trim_matches('`').to_owned(), row[1].to_owned(), implemented)
        })
        .collect();
    let expected = ROUTES
        .iter()
        .map(|route| {
            let access = match route.access {
                RouteAccess::Open => "open",
                RouteAccess::Token => "token",
                RouteAccess::Data => "data",
            };
            (format!("{} {}", route.method, route.path), access.to_owned(), route.implemented)
        })
        .collect();
    assert_eq!(listed, expected);
    for route in ROUTES {
        let heading = PAGE.lines().any(|line| {
            line.starts_with("## ") && line.contains(&format!("{} {}`", route.method, route.path))
        });
        assert!(heading, "{} {} has no section", route.method, route.path);
    }
}

#[test]
fn admin_error_codes_are_documented_with_their_status() {
    let listed: BTreeSet<(String, u16)> = rows("code")
        .into_iter()
        .map(|row| (row[0].trim_matches('`').to_owned(), row[1].parse().expect("a status")))
        .collect();
    let expected =
        code::ALL.iter().map(|(code, status, _)| ((*code).to_owned(), *status)).collect();
    assert_eq!(listed, expected);
}

#[test]
fn admin_examples_deserialize_into_api_types() {
    example::<Probe>("\"checks\"");
    let status: Status = example("\"answeredBy\"");
    assert_eq!(status.partitions.total, 64);
    example::<InitRequest>("\"clusterName\": \"prod\",\n  \"replication\"");
    let posted: OperationRequest = example("{\"id\": \"join-4\", \"kind\": \"join\"");
    posted.validate().expect("the example is valid for its kind");
    assert_eq!(example::<OperationStatus>("\"postedEpoch\"").request, posted);
    example::<OperationPlan>("\"baseEpoch\"");
    example::<RepairStatus>("\"comparisonsTotal\"");
    example::<ReplicaRead>("\"keyHash\"");
    example::<Activity>("\"stepMs\"");
    example::<KeyOwners>("\"siblingsTotal\"");
    example::<Top>("\"hotKeys\"");
    example::<Whoami>("\"mayOperate\"");
}
