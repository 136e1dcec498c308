// SPDX-License-Identifier: Apache-2.0
import bank.v1.BankGrpc;
import bank.v1.BankOuterClass.AccountBalance;
import bank.v1.BankOuterClass.DepositRequest;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import java.util.Scanner;

/**
 * Client ENDPOINTS [-] deposits 5 cents exactly once for ann, or for each line NAME [KEY] of
 * standard input.
 */
final class Client {
  public static void main(String[] args) throws InterruptedException {
    ManagedChannel channel = Channel.connect(args[0], InsecureChannelCredentials.create(), null);
    BankGrpc.BankBlockingStub bank = BankGrpc.newBlockingStub(channel);
    Scanner lines = args.length > 1 ? new Scanner(System.in) : new Scanner("ann");
    int exitCode = 0;

    while (lines.hasNextLine()) {
      String[] words = lines.nextLine().split(" ");
      String key = words.length > 1 ? words[1] : null;
      DepositRequest request = DepositRequest.newBuilder().setName(words[0]).setCents(5).build();

      try {
        AccountBalance account = Channel.call(bank, stub -> stub.deposit(request), key);
        System.out.println(words[0] + " has " + account.getCents() + " cents");
      } catch (Channel.CallException error) {
        Status status = error.getStatus();

        // The description can quote a proxy's error page, which has several lines.
        String why = String.valueOf(status.getDescription()).replaceAll("\\s+", " ");
        System.out.printf(
            "%s, status %d, key %s: %s%n",
            error.outcome, status.getCode().value(), error.key, why);
        exitCode = 1;
      }
    }
    channel.shutdownNow();
    System.exit(exitCode);
  }
}
