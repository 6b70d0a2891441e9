//! An OpenTelemetry collector receives one span per request, as a child of the client's span.

use std::collections::HashMap;
use std::net::TcpListener;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use rustix::process::Signal;
use tonic::{Request, Response, Status};

use crate::support::{
    self, Background, Cluster, Site, althing, code, free_port, http_get, run, wait_until,
};

/// A collector that stores the spans it receives.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let resources = request.into_inner().resource_spans.into_iter();
        let spans = resources.flat_map(|it| it.scope_spans).flat_map(|it| it.spans);
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Serves in the background, and returns its address.
    fn serve(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = listener.local_addr().expect("a local address");
        listener.set_nonblocking(true).expect("the call succeeds");
        let service = TraceServiceServer::new(self.clone());
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async move {
                let listener =
                    tokio::net::TcpListener::from_std(listener).expect("the server listens");
                let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
                let server = tonic::transport::Server::builder().add_service(service);
                server.serve_with_incoming(incoming).await.expect("it serves to the end");
            });
        });
        format!("http://{address}")
    }

    fn named(&self, name: &str) -> Vec<Span> {
        let spans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        spans.iter().filter(|span| span.name == name).cloned().collect()
    }
}

#[test]
fn request_spans_nest_under_the_clients_span() {
    let collector = Collector::default();
    let cluster = Cluster::plan(1, &[]);
    let mut command = althing();
    command.args(cluster.servers[0].arguments());
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.serve());
    command.env("OTEL_BSP_SCHEDULE_DELAY", "50");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut server = support::Process::spawn(&mut command);
    cluster.servers[0].wait_until_ready();
    let endpoint = cluster.servers[0].endpoint();
    assert_eq!(code(&run(&endpoint, &["kv", "put", "a", "1"], b"")), Some(0));

    // A client passes its trace context in the `traceparent` header.
    let trace = "0af7651916cd43dd8448eb211c80319c";
    let parent = "b7ad6b7169203331";
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let response = runtime.expect("a runtime").block_on(async {
        let channel = cluster.servers[0].channel();
        let mut kv = althing_etcd_api::etcdserverpb::kv_client::KvClient::new(channel);
        let mut request = Request::new(althing_etcd_api::etcdserverpb::RangeRequest::default());
        let header = format!("00-{trace}-{parent}-01");
        request.metadata_mut().insert("traceparent", header.parse().expect("it is text"));
        kv.range(request).await
    });
    assert_eq!(response.map_err(|status| status.code()).err(), Some(tonic::Code::InvalidArgument));

    wait_until("both spans are exported", || {
        !collector.named("etcdserverpb.KV/Put").is_empty()
            && !collector.named("etcdserverpb.KV/Range").is_empty()
    });
    let put = collector.named("etcdserverpb.KV/Put").remove(0);
    let parts = collector.named("commit and apply");
    assert!(parts.iter().any(|part| part.parent_span_id == put.span_id), "{parts:?}");
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let range = collector.named("etcdserverpb.KV/Range").remove(0);
    assert_eq!(
        (hex(&range.trace_id).as_str(), hex(&range.parent_span_id).as_str()),
        (trace, parent)
    );
    let attributes: HashMap<String, String> =
        range.attributes.iter().map(|it| (it.key.clone(), format!("{:?}", it.value))).collect();
    assert!(attributes["rpc.grpc.status_code"].contains('3'), "{attributes:?}");

    server.signal(Signal::TERM);
    assert_eq!(server.wait().expect("the test owns it").code(), Some(0));
}

#[test]
fn a_queue_consumer_continues_the_senders_trace_and_serves_metrics() {
    let collector = Collector::default();
    let site = Site::new();
    let port = free_port();
    let context = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let sent = site.command("queue send mail hello", "").env("TRACEPARENT", context).output();
    assert_eq!(code(&sent.expect("it starts")), Some(0));
    let line = format!("queue run mail --listen-metrics 127.0.0.1:{port}");
    let mut command = site.command(&line, "echo $TRACEPARENT");
    command.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.serve());
    command.env("OTEL_BSP_SCHEDULE_DELAY", "50");
    let consumer = Background::of(command);
    assert_eq!(consumer.line(), context);
    wait_until("the span is exported", || !collector.named("process mail").is_empty());
    let span = collector.named("process mail").remove(0);
    assert_eq!(span.parent_span_id, 0xb7ad_6b71_6920_3331_u64.to_be_bytes());
    let (_, page) = http_get(port, "/metrics").expect("a response");
    let is_count = |line: &&str| line.starts_with("messaging_client_consumed_messages{");
    let count = page.lines().find(is_count).unwrap_or_else(|| panic!("{page}"));
    assert!(count.contains(r#"messaging_destination_name="mail""#) && count.ends_with(" 1"));
}
