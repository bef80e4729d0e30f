//! Two services of one stack that would run the same server on the same files.

use super::*;

#[tokio::test]
async fn service_can_become_the_copy_of_a_database_without_a_new_mount() {
    for (old, new, expected) in [
        ("old:/d 0", "old:/d", "SecondWriter old"),
        ("old:/d worker", "old:/d", "SecondWriter old"),
        ("", "old:/d script", ""),
        ("", "old:/d dump", ""),
        ("old:/d worker 0", "old:/d worker", ""),
        ("old:/d", "old:/d tuned", ""),
    ] {
        let api = swarm_with_database("old:/d").await.api;
        let with = |words| stack(&[("s_db", "old:/d"), ("s_other", words)]);
        api.deploy_stack(with(old)).await.unwrap();
        let plan = api.deploy_stack(with(new)).await.unwrap();
        assert_eq!(summary(&plan.risks), expected, "{old} -> {new}");
    }
}

#[tokio::test]
async fn two_servers_of_postgres_share_no_files_whatever_they_are_called() {
    for (second, expected) in [
        ("d:/d major16", true),
        ("d:/d major15 script", true),
        ("d:/d major15 dump", false),
        ("e:/d major15", false),
    ] {
        let request = stack(&[("s_db", "d:/d major15"), ("s_other", second)]);
        let plan = swarm().await.api.deploy_stack(request).await.unwrap();
        assert_eq!(summary(&plan.risks).contains("SecondWriter d"), expected, "{second}");
    }
}
