<!-- RocketMQ's tools, with its Remoting client. benchmarks/rocketmq_client.py sets mqadmin.version. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>geminga.local</groupId>
  <artifactId>mqadmin</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-tools</artifactId>
      <version>${mqadmin.version}</version>
    </dependency>
  </dependencies>
</project>
