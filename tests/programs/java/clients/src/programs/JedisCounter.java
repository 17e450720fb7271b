package programs;

import java.util.List;
import redis.clients.jedis.AbstractPipeline;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.Response;
import redis.clients.jedis.UnifiedJedis;

/** Counts with pipelines, transactions and scripts in turn, on a pool that threads may share. */
record JedisCounter(UnifiedJedis client) implements Counts.Counter {
  static List<Counts.Counter> atEachNode(String variable) {
    return JedisClients.atEachNode(variable).stream()
        .<Counts.Counter>map(each -> new JedisCounter(each.build()))
        .toList();
  }

  static List<Counts.Counter> cluster() {
    // By default, this client sends a command again after a timeout or a broken connection.
    var shared = new JedisCounter(JedisClients.cluster().maxAttempts(1).build());
    return List.of(shared, shared);
  }

  static List<Counts.Counter> sentinel() {
    var shared = new JedisCounter(JedisClients.sentinel().build());
    return List.of(shared, shared);
  }

  @Override
  public List<Long> add(List<String> keys, long step, long round) {
    if (round % 3 == 0) { // Only single commands make the cluster client reload its slot map.
      return keys.stream()
          .map(key -> (Long) client.eval(Counts.SCRIPT, List.of(key), List.of("" + step)))
          .toList();
    }
    List<Response<Long>> replies;
    if (round % 3 == 1 || client instanceof RedisClusterClient) {
      try (var pipeline = pipelined()) {
        replies = keys.stream().map(key -> pipeline.incrBy(key, step)).toList();
      }
    } else {
      try (var transaction = client.multi()) {
        replies = keys.stream().map(key -> transaction.incrBy(key, step)).toList();
        transaction.exec();
      }
    }
    return replies.stream().map(Response::get).toList();
  }

  /**
   * Jedis 8.0 normally reads from a cluster's nodes in several threads. If one connection breaks, another can
   * then return to the pool with unread replies, which later commands take for their own.
   */
  private AbstractPipeline pipelined() {
    if (client instanceof RedisClusterClient cluster) {
      return cluster.pipelined(new SameThread());
    }
    return client.pipelined();
  }

  @Override
  public String get(String key) {
    return client.get(key);
  }
}
