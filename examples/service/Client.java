// SPDX-License-Identifier: Apache-2.0
import bank.v1.BankGrpc;
import bank.v1.BankOuterClass.AccountBalance;
import bank.v1.BankOuterClass.DepositRequest;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import java.util.Scanner;

/** Client ENDPOINTS [-] deposits 5 cents exactly once for ann, or for each name on standard input. */
final class Client {
  public static void main(String[] args) throws InterruptedException {
    ManagedChannel channel = Channel.connect(args[0], InsecureChannelCredentials.create(), null);
    BankGrpc.BankBlockingStub bank = BankGrpc.newBlockingStub(channel);
    Scanner names = args.length > 1 ? new Scanner(System.in) : new Scanner("ann");

    while (names.hasNextLine()) {
      String name = names.nextLine();
      DepositRequest request = DepositRequest.newBuilder().setName(name).setCents(5).build();

      AccountBalance account = Channel.call(bank, stub -> stub.deposit(request));
      System.out.println(name + " has " + account.getCents() + " cents");
    }
    channel.shutdownNow();
  }
}
