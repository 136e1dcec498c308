// SPDX-License-Identifier: Apache-2.0
import com.google.gson.Gson;
import io.grpc.ChannelCredentials;
import io.grpc.EquivalentAddressGroup;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.NameResolver;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.AbstractStub;
import io.grpc.stub.MetadataUtils;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/** A gRPC channel that keeps working when a lockstep node fails. It suits any service. */
final class Channel {
  // Connect to all nodes, and use only those that report that they can serve.
  private static final String SERVICE_CONFIG =
      """
      {
        "loadBalancingConfig": [{"round_robin": {}}],
        "healthCheckConfig": {"serviceName": "lockstep.v1.Lockstep"},
        "methodConfig": [{"name": [{}], "waitForReady": true}]
      }""";

  // Even a very busy cluster remembers an idempotency key for a minute, so stop well before that.
  private static final long RETRY_MS = 30_000;
  private static final long ATTEMPT_MS = 10_000;
  private static final long PAUSE_MS = 100;

  /**
   * Returns a channel for your stubs.
   *
   * @param endpoints "NAME:PORT" for a name with the addresses of all nodes, or
   *     "HOST:PORT,HOST:PORT,...", whose names are resolved only once
   * @param authority for TLS, a name in every node's certificate; or null
   */
  @SuppressWarnings({"deprecation", "unchecked"})
  static ManagedChannel connect(String endpoints, ChannelCredentials credentials, String authority) {
    boolean isList = endpoints.contains(",");
    String target = isList ? "lockstep:///nodes" : "dns:///" + endpoints;

    ManagedChannelBuilder<?> builder = Grpc.newChannelBuilder(target, credentials);
    builder.defaultServiceConfig(new Gson().fromJson(SERVICE_CONFIG, Map.class));
    if (isList) {
      builder.nameResolverFactory(new NodeList(endpoints));
    }
    if (authority != null) {
      builder.overrideAuthority(authority);
    }

    // A host that loses power closes no connection. Only pings reveal that it is gone. Java pings
    // at most every 10 s.
    builder.keepAliveTime(10, TimeUnit.SECONDS);
    builder.keepAliveTimeout(2, TimeUnit.SECONDS);
    builder.keepAliveWithoutCalls(true);
    return builder.build();
  }

  /** Like the other call(), with a random idempotency key. */
  static <S extends AbstractStub<S>, R> R call(S stub, Function<S, R> method)
      throws InterruptedException {
    return call(stub, method, UUID.randomUUID().toString());
  }

  /**
   * Calls a unary method of a blocking stub, and retries until a node answers. All attempts have
   * the same idempotency key, so the cluster applies a command only once.
   */
  static <S extends AbstractStub<S>, R> R call(S stub, Function<S, R> method, String key)
      throws InterruptedException {
    Metadata metadata = new Metadata();
    metadata.put(name("idempotency-key"), key);

    // gRPC ignores healthCheckConfig unless grpc-services is on the class path. Ask an isolated
    // node to fail immediately instead of waiting for a leader.
    metadata.put(name("lockstep-retry"), "no");
    S keyed = stub.withInterceptors(MetadataUtils.newAttachHeadersInterceptor(metadata));

    long deadline = System.currentTimeMillis() + RETRY_MS;
    while (true) {
      try {
        return method.apply(keyed.withDeadlineAfter(ATTEMPT_MS, TimeUnit.MILLISECONDS));
      } catch (StatusRuntimeException error) {
        if (!isTransient(error) || System.currentTimeMillis() > deadline) {
          throw error;
        }
      }
      Thread.sleep(PAUSE_MS);
    }
  }

  private static boolean isTransient(StatusRuntimeException error) {
    Metadata trailers = error.getTrailers() != null ? error.getTrailers() : new Metadata();

    // An error that the state machine has returned is final, whatever its status.
    if ("refused".equals(trailers.get(name("lockstep-outcome")))) {
      return false;
    }

    Status.Code code = error.getStatus().getCode();
    return code == Status.Code.UNAVAILABLE
        || code == Status.Code.DEADLINE_EXCEEDED
        || trailers.containsKey(name("lockstep-retry-after-ms"));
  }

  private static Metadata.Key<String> name(String text) {
    return Metadata.Key.of(text, Metadata.ASCII_STRING_MARSHALLER);
  }

  /** Gives gRPC a fixed list of nodes. Java's gRPC has no target syntax for that. */
  private static final class NodeList extends NameResolver.Factory {
    private final List<EquivalentAddressGroup> nodes = new ArrayList<>();

    NodeList(String endpoints) {
      for (String endpoint : endpoints.split(",")) {
        URI uri = URI.create("//" + endpoint);
        nodes.add(new EquivalentAddressGroup(new InetSocketAddress(uri.getHost(), uri.getPort())));
      }
    }

    @Override
    public String getDefaultScheme() {
      return "lockstep";
    }

    @Override
    public NameResolver newNameResolver(URI target, NameResolver.Args args) {
      return new NameResolver() {
        @Override
        public String getServiceAuthority() {
          return "nodes";
        }

        @Override
        public void start(Listener2 listener) {
          listener.onResult(ResolutionResult.newBuilder().setAddresses(nodes).build());
        }

        @Override
        public void shutdown() {}
      };
    }
  }
}
