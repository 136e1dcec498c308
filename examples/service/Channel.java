// SPDX-License-Identifier: Apache-2.0
import com.google.gson.Gson;
import io.grpc.ChannelCredentials;
import io.grpc.ClientInterceptor;
import io.grpc.ConnectivityState;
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
import java.nio.channels.ClosedChannelException;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Timer;
import java.util.TimerTask;
import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import java.util.regex.Pattern;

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

  // A cluster remembers your own idempotency key for at least a minute, so stop well before that.
  private static final long RETRY_MS = 30_000;
  private static final long ATTEMPT_MS = 10_000;
  private static final long PAUSE_MS = 100;
  private static final long BACKOFF_MS_MAX = 1000;
  private static final long REDIAL_MS = 2000;
  private static final long DIAL_MS = 10_000;

  private static final Pattern DATED_KEY = Pattern.compile("lockstep-\\d{13}-.*");
  private static final String KEEP_THE_KEY =
      " (only this call was not applied; keep the idempotency key for a retry)";

  private static final Timer REDIAL_TIMER = new Timer("lockstep-redial", true);

  private static final Metadata.Key<byte[]> ENTITY_ERROR =
      Metadata.Key.of("lockstep-error-bin", Metadata.BINARY_BYTE_MARSHALLER);

  // The cluster's time minus this host's.
  private static volatile long clockOffsetMs;

  /** What became of a command whose call has no response. */
  enum Outcome {
    /** Your handler has rejected the call. The status is the handler's. */
    REFUSED,
    /** This call was not applied. An earlier call with your own key may have been. */
    NOT_APPLIED,
    /** The command may have been applied. Retry a transient error with the same key. */
    OUTCOME_UNKNOWN,
    /** The command was applied, but the cluster no longer has the response. */
    REPLY_GONE
  }

  /** A call has no response. */
  @SuppressWarnings("serial")
  static final class CallException extends StatusRuntimeException {
    final Outcome outcome;
    final String key;

    CallException(Outcome outcome, String key, Status status, Metadata trailers) {
      super(status, trailers);
      this.outcome = outcome;
      this.key = key;
    }
  }

  /**
   * Returns a channel for your stubs. If LOCKSTEP_CLUSTER_ID is set, only that cluster serves it.
   *
   * @param endpoints "NAME:PORT" for a name with the addresses of all nodes, or
   *     "HOST:PORT,HOST:PORT,...", whose names are resolved only once
   * @param authority for TLS, a name in every node's certificate; or null
   */
  @SuppressWarnings({"deprecation", "unchecked"})
  static ManagedChannel connect(String endpoints, ChannelCredentials credentials, String authority) {
    endpoints = endpoints.replaceAll("[,\\s\\uFEFF]+", " ").trim().replace(' ', ',');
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

    String clusterId = System.getenv("LOCKSTEP_CLUSTER_ID");
    if (clusterId != null && !clusterId.isEmpty()) {
      builder.intercept(requireCluster(clusterId));
    }

    // A host that loses power closes no connection. Only pings reveal that it is gone. Java pings
    // at most every 10 s.
    builder.keepAliveTime(10, TimeUnit.SECONDS);
    builder.keepAliveTimeout(2, TimeUnit.SECONDS);
    builder.keepAliveWithoutCalls(true);

    ManagedChannel channel = builder.build();
    REDIAL_TIMER.schedule(new Redial(channel), REDIAL_MS, REDIAL_MS);
    return channel;
  }

  /** Names the cluster in every call, so that the nodes of any other cluster reject it. */
  private static ClientInterceptor requireCluster(String id) {
    if (!id.matches("[0-9a-fA-F]{16}")) {
      throw new IllegalArgumentException("LOCKSTEP_CLUSTER_ID must have 16 hexadecimal digits");
    }

    Metadata metadata = new Metadata();
    metadata.put(name("lockstep-cluster-id"), id);
    return MetadataUtils.newAttachHeadersInterceptor(metadata);
  }

  /** Like the other call(), with a generated idempotency key. */
  static <S extends AbstractStub<S>, R> R call(S stub, Function<S, R> method)
      throws InterruptedException {
    return call(stub, method, null);
  }

  /**
   * Calls a unary method of a blocking stub, and retries until a node answers. All attempts have
   * the same idempotency key, so the cluster applies a command only once.
   *
   * @throws CallException if there is no response
   */
  static <S extends AbstractStub<S>, R> R call(S stub, Function<S, R> method, String ownKey)
      throws InterruptedException {
    boolean isGenerated = ownKey == null || ownKey.isEmpty();
    String key = isGenerated ? generateKey() : ownKey;
    long began = System.currentTimeMillis();
    long backoffMs = 0;

    // A dated key from the caller continues an earlier call, which may have been applied.
    boolean isResumed = !isGenerated && DATED_KEY.matcher(key).matches();
    boolean mayBeApplied = isResumed;

    while (true) {
      Status status;
      Metadata trailers;
      try {
        return attempt(stub, method, key);
      } catch (StatusRuntimeException error) {
        status = error.getStatus();
        trailers = error.getTrailers() != null ? error.getTrailers() : new Metadata();
      }

      // gRPC for Java reports UNKNOWN if the connection closes while it sends the request.
      if (status.getCause() instanceof ClosedChannelException) {
        status = Status.UNAVAILABLE.withDescription("channel closed").withCause(status.getCause());
      }

      Status.Code code = status.getCode();
      String outcome = trailers.get(name("lockstep-outcome"));
      long retryAfterMs = number(trailers, "lockstep-retry-after-ms");
      boolean mayRetry = isTransient(code, trailers);

      // A fenced shard of entities rejects an attempt without looking at its key.
      if ("refused".equals(outcome) && mayRetry && trailers.containsKey(ENTITY_ERROR)) {
        outcome = "not-appended";
      }

      // These answers hold for every attempt, because the cluster stores them with the key.
      if ("refused".equals(outcome)) {
        throw new CallException(Outcome.REFUSED, key, status, trailers);
      }
      if ("skipped".equals(outcome)) {
        throw new CallException(Outcome.NOT_APPLIED, key, status, trailers);
      }
      if (outcome == null && code == Status.Code.ALREADY_EXISTS) {
        throw new CallException(Outcome.REPLY_GONE, key, status, trailers);
      }

      // The key is too old because this host's clock is slow. If the cluster still has all keys
      // that it has applied since this call began, no copy was applied, and a new key is safe.
      long ageMs = System.currentTimeMillis() - began;
      long windowMs = number(trailers, "lockstep-key-window-ms");
      if (isGenerated && !mayBeApplied && ageMs >= 0 && ageMs < windowMs / 2) {
        key = generateKey();
        outcome = "not-appended";
        mayRetry = true;
      }

      // A rejection describes one attempt, and says nothing about earlier ones.
      if (!"not-appended".equals(outcome)) {
        mayBeApplied = true;
      }

      // Under overload, wait longer each time, and spread the retries of different calls.
      long pauseMs = PAUSE_MS;
      if (retryAfterMs > 0) {
        backoffMs = Math.max(retryAfterMs, Math.min(2 * backoffMs, BACKOFF_MS_MAX));
        pauseMs = backoffMs + ThreadLocalRandom.current().nextLong(backoffMs / 2 + 1);
      }

      // Check the time again after the pause, in case this host was suspended.
      if (mayRetry && ageMs + pauseMs <= RETRY_MS) {
        Thread.sleep(pauseMs);
        if (System.currentTimeMillis() - began <= RETRY_MS) {
          continue;
        }
      }
      if (!mayBeApplied) {
        if (!isGenerated) {
          status = status.withDescription(status.getDescription() + KEEP_THE_KEY);
        }
        throw new CallException(Outcome.NOT_APPLIED, key, status, trailers);
      }

      // The status and the trailers of a rejection would suggest that nothing was applied. A
      // resumed call keeps a permanent status, so that its caller knows when to stop.
      String note = " (the outcome is unknown; the idempotency key is " + key + ")";
      status = status.withDescription(status.getDescription() + note);
      if ("not-appended".equals(outcome) || retryAfterMs > 0) {
        if (!isResumed || mayRetry) {
          status = Status.UNAVAILABLE.withDescription(status.getDescription());
        }
        trailers = new Metadata();
      }
      throw new CallException(Outcome.OUTCOME_UNKNOWN, key, status, trailers);
    }
  }

  private static <S extends AbstractStub<S>, R> R attempt(
      S stub, Function<S, R> method, String key) {
    Metadata metadata = new Metadata();
    metadata.put(name("idempotency-key"), key);

    // gRPC ignores healthCheckConfig unless grpc-services is on the class path. Ask an isolated
    // node to fail immediately instead of waiting for a leader.
    metadata.put(name("lockstep-retry"), "no");

    AtomicReference<Metadata> trailers = new AtomicReference<>();
    S keyed =
        stub.withInterceptors(
            MetadataUtils.newAttachHeadersInterceptor(metadata),
            MetadataUtils.newCaptureMetadataInterceptor(new AtomicReference<>(), trailers));
    try {
      return method.apply(keyed.withDeadlineAfter(ATTEMPT_MS, TimeUnit.MILLISECONDS));
    } finally {
      // A node sends its time if the date of a key is wrong.
      long timeMs = trailers.get() != null ? number(trailers.get(), "lockstep-time") : 0;
      if (timeMs != 0) {
        clockOffsetMs = timeMs - System.currentTimeMillis();
      }
    }
  }

  /** Whether another attempt may succeed. With a code, ABORTED is the final answer of an entity. */
  private static boolean isTransient(Status.Code code, Metadata trailers) {
    if (code == Status.Code.ABORTED) {
      return !trailers.containsKey(name("lockstep-code"));
    }
    return code == Status.Code.UNAVAILABLE
        || code == Status.Code.DEADLINE_EXCEEDED
        || trailers.containsKey(name("lockstep-retry-after-ms"));
  }

  /** The date in a key lets the cluster reject a copy that is too old to be recognized. */
  private static String generateKey() {
    String random = UUID.randomUUID().toString().replace("-", "");
    long dateMs = System.currentTimeMillis() + clockOffsetMs;
    return String.format(Locale.ROOT, "lockstep-%013d-%s", dateMs, random);
  }

  /** Returns 0 if there is no such trailer. */
  private static long number(Metadata trailers, String trailer) {
    String text = trailers.get(name(trailer));
    return text != null ? Long.parseLong(text) : 0;
  }

  private static Metadata.Key<String> name(String text) {
    return Metadata.Key.of(text, Metadata.ASCII_STRING_MARSHALLER);
  }

  /**
   * Java's gRPC waits up to two minutes before it dials a node again, and 30 s for a silent host.
   * It has no settings for either, so this task shortens both until the channel is shut down.
   */
  private static final class Redial extends TimerTask {
    private final ManagedChannel channel;
    private long dialingMs;

    Redial(ManagedChannel channel) {
      this.channel = channel;
    }

    @Override
    public void run() {
      if (channel.isShutdown()) {
        cancel();
        return;
      }
      channel.resetConnectBackoff();

      ConnectivityState state = channel.getState(false);
      boolean isDialing = state != ConnectivityState.READY && state != ConnectivityState.IDLE;
      dialingMs = isDialing ? dialingMs + REDIAL_MS : 0;

      // This abandons the dials. Calls that are waiting start new ones.
      if (dialingMs >= DIAL_MS) {
        channel.enterIdle();
        dialingMs = 0;
      }
    }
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
