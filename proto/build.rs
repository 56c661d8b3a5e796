//! Compiles the protobuf definitions without `protoc`.
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "activity",
        "audit",
        "backup",
        "cluster",
        "data",
        "diagnostics",
        "erase",
        "events",
        "export",
        "import",
        "loans",
        "moves",
        "raft",
        "regions",
        "relay",
        "restore",
        "meta",
        "seats",
    ]
    .map(|name| format!("proto/miraft/v1/{name}.proto"));
    let files = [&files[..], &["proto/grpc/health/v1/health.proto".to_owned()]].concat();
    // The files are named one by one, because the time of their directory is new in every clone.
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(&files, ["proto"])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("miraft_descriptor.bin"), prost::Message::encode_to_vec(&descriptors))?;
    let mut builder = tonic_prost_build::configure()
        .bytes(".")
        .boxed(".miraft.v1.Batch.leg")
        .boxed(".miraft.v1.Batch.demands")
        .boxed(".miraft.v1.Batch.job_request")
        .boxed(".miraft.v1.Batch.instant")
        .boxed(".miraft.v1.BatchReply.barrier")
        .btree_map(".miraft.v1.GroupWaits")
        .btree_map(".miraft.v1.Figures");
    // These messages are plain figures, and appear as they are in the JSON of the console.
    for name in [
        "Sample",
        "History",
        "Breakdown",
        "NamedFigure",
        "ClientSet",
        "UserSample",
        "BackupList",
        "ListedCopy",
        "RestorableRange",
        "KeyLoss",
    ] {
        builder = builder.message_attribute(format!(".miraft.v1.{name}"), "#[derive(serde::Serialize)]");
    }
    builder.compile_fds(descriptors)?;
    Ok(())
}
