<!-- RocketMQ's official gRPC client. tests/harness/tools.py sets rocketmq-client.version. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>geminga.test</groupId>
  <artifactId>rocketmq-client</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-client-java</artifactId>
      <version>${rocketmq-client.version}</version>
    </dependency>
  </dependencies>
</project>
